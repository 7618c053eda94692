//! `quorate lab` and the pictures of `quorate sim`, on the real binary. What the experiments find is
//! tested in `quorate-sim`.

use quorate_sim::lab::{COURSE, experiments};
use std::path::Path;
use std::process::Command;
use tempfile::tempdir;

/// The exit code, standard output and standard error of a command.
fn run(directory: &Path, line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = command.args(line.split_whitespace().skip(1)).current_dir(directory).output();
    let output = output.expect("the binary runs");
    let text = |bytes| String::from_utf8(bytes).expect("it writes UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// The output of a command that must succeed.
fn output(directory: &Path, line: &str) -> String {
    let (code, out, errors) = run(directory, line);
    assert_eq!((code, errors.as_str()), (Some(0), ""), "{line}\n{out}");
    out
}

fn read(directory: &Path, name: &str) -> String {
    std::fs::read_to_string(directory.join(name)).expect("the page was written")
}

#[test]
#[ignore = "long"]
fn each_listed_experiment_runs_and_so_does_what_it_suggests() {
    let directory = tempdir().unwrap();
    let list = output(directory.path(), "quorate lab");
    for experiment in experiments() {
        assert!(list.contains(&format!("\n  {} ", experiment.name)), "{list}");
        let story = output(directory.path(), &format!("quorate lab {}", experiment.name));
        for part in [experiment.title, "● kept", "What it cost", "--html"] {
            assert!(story.contains(part), "{part} in {story}");
        }
        assert!(story.lines().all(|line| line.chars().count() <= 100), "{story}");
        let suggested: Vec<_> =
            story.lines().filter(|it| it.starts_with("    quorate lab")).collect();
        assert!(!suggested.is_empty(), "{story}");
        for command in suggested {
            let other = output(directory.path(), command);
            assert!(other != story && !other.contains(&format!("{command}\n")), "{command}");
        }
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0, "nobody asked for a file");
}

#[test]
#[ignore = "long"]
fn the_manual_has_every_experiment_and_its_commands_work() {
    let (manual, directory) = (include_str!("../../../../docs/lab.md"), tempdir().unwrap());
    for experiment in experiments() {
        assert!(manual.contains(&format!("| `{}` |", experiment.name)), "{}", experiment.name);
    }
    for line in manual.lines().filter(|line| line.starts_with("quorate lab")) {
        output(directory.path(), line.split('#').next().unwrap());
    }
    assert!(directory.path().join("split-brain.html").exists());
}

#[test]
fn the_list_and_the_concepts_follow_the_course() {
    let (concepts, directory) = (include_str!("../../../../docs/concepts.md"), tempdir().unwrap());
    let list = output(directory.path(), "quorate lab");
    let mut rest = list.as_str();
    for (heading, experiments) in COURSE {
        (_, rest) = rest.split_once(&format!("\n{heading}\n")).expect(heading);
        for name in experiments.iter().map(|it| it.name) {
            (_, rest) = rest.split_once(&format!("\n  {name} ")).expect(name);
            let link = format!("[`{name}`](lab.md#{})", heading.to_lowercase().replace(' ', "-"));
            assert!(concepts.contains(&link), "{link}");
        }
    }
}

#[test]
fn each_topic_leads_to_its_experiment() {
    let directory = tempdir().unwrap();
    for experiment in experiments() {
        for topic in experiment.topics {
            let (_, _, errors) = run(directory.path(), &format!("quorate lab {topic}"));
            assert!(errors.contains(&format!("did you mean {}?", experiment.name)), "{errors}");
        }
    }
}

#[test]
fn a_page_has_the_story_and_the_command_that_repeats_it() {
    let directory = tempdir().unwrap();
    let directory = directory.path();
    let command = "quorate lab election --for=1.5sec --seed 9 --cut LEADER --html a.html";
    let story = output(directory, command);
    assert!(story.contains("diagram is in a.html"), "{story}");
    let page = read(directory, "a.html");
    for part in ["loses power", "vote? term 2", "class=\"leads\"", "class=\"down\"", "arrow lost"] {
        assert!(page.contains(part), "{part} in {page}");
    }
    assert!(!page.contains("<script") && !page.contains("://"), "it needs nothing else");
    let again = "quorate lab election --seed 9 --cut leader --for 1.5s";
    assert!(page.contains(again), "{page}");
    assert_eq!(output(directory, &format!("{again} --html a.html")), story);
    assert_eq!(read(directory, "a.html"), page);
}

#[test]
#[ignore = "long"]
fn invalid_options_are_rejected_with_the_cause() {
    let directory = tempdir().unwrap();
    for (options, cause) in [
        ("elction", "did you mean election?"),
        ("paxos", "did you mean partial?"),
        ("two-generals", "did you mean lost-reply?"),
        ("xyz", "expected one of one-node, sharding"),
        ("raft", "did you mean election?"),
        ("Consensus", "did you mean election?"),
        ("partition", "did you mean split-brain?"),
        ("backups", "did you mean recovery?"),
        ("lossy --percent 0", "--percent must be between 1 and 20"),
        ("cap --percent 5", "--percent does not apply to cap"),
        ("--nodes 3", "<EXPERIMENT>"),
        ("crash --nodes 3", "--nodes does not apply to crash"),
        ("election --nodes 2", "takes 3 to 7 nodes"),
        ("election --cut 0", "invalid node"),
        ("election --cut 4", "there is no node 4 in a cluster of 3"),
        ("election --cut 1,2,3", "leave at least one out"),
        ("cap --cut 2 --cut 2", "node 2 is named twice"),
        ("cap --cut follower,follower,follower", "does not have that many followers"),
        ("merge --cut leader", "has no leader"),
        ("partial --cut 1,2", "one node"),
        ("gray --for 3", "with its unit"),
        ("gray --for 1h", "--for must be between 1 s and 20 s"),
        ("sharding --shards 0", "takes 1 to 12 shards"),
        ("latency --stale 2m", "--stale must be between 1 ms and 60 s"),
        ("cap --stale 2s", "--stale does not apply to cap"),
        ("crash --html no/such/place.html", "cannot write no/such/place.html"),
    ] {
        let (code, _, errors) = run(directory.path(), &format!("quorate lab {options}"));
        assert!(code == Some(2) && errors.contains(cause), "{options}: {code:?}, {errors}");
    }
}

#[test]
fn the_simulator_draws_a_sound_run_on_request() {
    let directory = tempdir().unwrap();
    let seed = "quorate sim --seed 1 --nodes 2 --shards 1 --workers 1 --seconds 1 --faults none";
    output(directory.path(), &format!("{seed} --eventual --html run.html --at 3"));
    let page = read(directory.path(), "run.html");
    for part in ["Seed 1 passes all checks", "--eventual", "changes", "from client"] {
        assert!(page.contains(part), "{part} in {page}");
    }
}
