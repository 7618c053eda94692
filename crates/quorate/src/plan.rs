//! `quorate plan`: reads the input, asks the planner and prints its report.

mod measure;

use crate::cli::{Cli, PlanArgs};
use crate::tty;
use quorate_base::text::printable;
use quorate_client::args::At;
use quorate_client::output;
use quorate_client::survey::Survey;
use quorate_client::terminal::{self, Line, Style};
use quorate_client::text_file::{self, Content};
use quorate_plan::document::{Block, Cell};
use quorate_plan::{Input, Level, Report, Sources};
use std::path::Path;
use std::process::ExitCode;

/// The width of text, and of tables in a pipe.
const WIDTH: usize = 80;

/// The size of a file of needs.
/// At the bound: it is refused.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An exit code and its reason.
struct Error(u8, String);

pub(crate) fn plan(args: &PlanArgs) -> ExitCode {
    let asks_nothing = args.file.is_none() && args.at.is_empty() && args.needs.given().is_empty();
    let has_option = args.json || args.prove || args.measure || args.html.is_some();
    if asks_nothing && args.assume.is_empty() && !has_option {
        Cli::read(["quorate", "plan", "--help"]).expect_err("help ends parsing").exit();
    }
    match run(args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(Error(code, why)) => {
            output::fail_without_result(&printable(&why), args.json);
            ExitCode::from(code)
        }
    }
}

/// Returns whether the needs are met, and a requested proof has succeeded.
fn run(args: &PlanArgs) -> Result<bool, Error> {
    let invalid = |why| Error(2, why);
    let file = args.file.as_deref().map(read).transpose().map_err(invalid)?;
    let sources = Sources { file, flags: args.needs.given(), assume: args.assume.clone() };
    let mut report = if args.at.is_empty() {
        let mut input = Input::read(&sources).map_err(invalid)?;
        if args.measure {
            let failed = |why| Error(1, format!("cannot measure this machine: {why}"));
            input.calibrate(&measure::cpu_samples().map_err(failed)?);
        }
        quorate_plan::plan(&input)
    } else {
        let survey = survey(&At { nodes: args.at.clone(), secured: args.secured.clone() })?;
        let cluster = survey.model();
        quorate_plan::judge(
            &Input::read_for(&sources, &cluster, survey.assumptions()).map_err(invalid)?,
            cluster,
        )
    };
    let proof = (args.prove && report.cluster.is_some()).then(|| quorate_sim::prove(&report, 1));
    let proved = proof.map_or(Ok(()), |proof| proof.map(|it| report.add_proof(it)));
    if let Some(path) = &args.html {
        if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("toml")) {
            return Err(invalid(format!(
                "--html would overwrite {}; name the page to write",
                path.display()
            )));
        }
        std::fs::write(path, quorate_plan::page(&report))
            .map_err(|error| invalid(format!("cannot write {}: {error}", path.display())))?;
    }
    let output = if args.json {
        serde_json::to_string_pretty(&report).expect("all keys are strings")
    } else {
        text(&report)
    };
    println!("{output}");
    if let Err(why) = &proved {
        eprintln!("quorate: cannot prove the plan: {}", printable(why));
    }
    Ok(report.met && proved.is_ok())
}

/// Returns a file's name and text.
fn read(path: &Path) -> Result<(String, String), String> {
    let name = path.display().to_string();
    let text = text_file::read(path, FILE_BYTES_MAX, Content::Text).map_err(|error| {
        let may_be_region = error.is_missing() && path.extension().is_none();
        let hint =
            if may_be_region { "; regions are separated by commas, without spaces" } else { "" };
        format!("cannot read the file {name}: {error}{hint}")
    })?;
    if text.trim().is_empty() {
        return Err(format!("{name} is empty; expected a TOML file of needs"));
    }
    Ok((name, text))
}

/// A node that runs but does not answer may have shards that no other node reports.
fn survey(at: &At) -> Result<Survey, Error> {
    let survey = Survey::take_settled(at);
    let is_incomplete = survey.map().is_some_and(|map| map.shards > survey.shards().len());
    for surveyed in &survey.nodes {
        if let Err(silence) = &surveyed.answer
            && (survey.answers().next().is_none() || is_incomplete && survey.runs(surveyed.node))
        {
            return Err(Error(
                1,
                format!(
                    "cannot ask {}: {}",
                    surveyed.address.as_deref().unwrap_or("a node"),
                    silence.why
                ),
            ));
        }
    }
    Ok(survey)
}

fn text(report: &Report) -> String {
    let width = tty::terminal_width().unwrap_or(WIDTH);
    let (style, verdict) = styled(report.headline());
    let mut lines = Line::new(style, verdict).wrapped(width.min(WIDTH));
    for section in report.sections() {
        lines.extend([Line::default(), Line::new(Style::Title, section.title)]);
        for block in section.blocks {
            lines.extend(match block {
                Block::Text(text) => Line::new(Style::Plain, text).wrapped(width.min(WIDTH)),
                Block::Code(code) => {
                    code.into_iter().map(|it| Line::new(Style::Plain, it)).collect()
                }
                Block::Table(titles, rows) => {
                    let rows = rows.into_iter().map(|row| row.into_iter().map(styled).collect());
                    terminal::folded(
                        &Vec::from_iter(titles.iter().map(String::as_str)),
                        rows.collect(),
                        width,
                    )
                }
            });
        }
    }
    let has_colours = tty::has_colours();
    Vec::from_iter(lines.iter().map(|line| line.show(has_colours, usize::MAX))).join("\n")
}

fn styled(Cell(level, text): Cell) -> terminal::Cell {
    let style = match level {
        None => Style::Plain,
        Some(Level::Good) => Style::Good,
        Some(Level::Warning) => Style::Warn,
        Some(Level::Bad) => Style::Bad,
    };
    (style, text)
}
