use super::placed;
use crate::{Consistency, Domain, Level, Settings};

fn three() -> Settings {
    Settings { replicas: 3, ..Settings::default() }
}

#[test]
fn advice_addresses_the_cause() {
    let a = || vec!["a".to_owned()];
    let byzantine = Settings { consistency: Consistency::Byzantine, replicas: 4, ..three() };
    for (nodes, settings, survives, advice) in [
        (&[1, 1, 1][..], three(), Some(Domain::Region), ""),
        (&[3, 1, 1], three(), Some(Domain::Region), ""),
        (&[2, 1], three(), Some(Domain::Zone), "add 1 node in 1 new region"),
        (&[2], three(), None, "add 1 node in 1 new zone"),
        (&[1, 1, 1], Settings { replicas: 1, ..three() }, None, "alter default --replicas 3"),
        (&[3, 1, 1], Settings { replicas: 5, ..three() }, Some(Domain::Zone), "--replicas 3"),
        (&[3, 1, 1], Settings { voters: a(), ..three() }, Some(Domain::Zone), "--voters any"),
        (
            &[3, 1, 1],
            Settings { regions: a(), strict: true, ..three() },
            Some(Domain::Zone),
            "--release",
        ),
        (&[4], byzantine, Some(Domain::Node), "quorate space charter app"),
    ] {
        let review = placed(nodes, &settings).review(None);
        assert_eq!(review.survives, survives, "{nodes:?} {review:?}");
        assert_eq!(review.advice.is_empty(), advice.is_empty(), "{review:?}");
        assert!(format!("{:?}", review.advice).contains(advice), "{nodes:?} {review:?}");
    }
}

#[test]
fn the_cluster_map_is_judged_like_a_space() {
    let mut cluster = placed(&[3, 1, 1], &three());
    cluster.map.as_mut().unwrap().voters = vec![0, 1, 3];
    let review = cluster.review(None);
    assert_eq!(review.level, Level::Warning);
    assert_eq!(review.risks, ["Losing region a would stop the cluster map."]);
    assert_eq!(cluster.review(Some(Domain::Zone)).level, Level::Good);
}

#[test]
fn a_running_cluster_gets_advice_for_each_missed_need() {
    let mut cluster = placed(&[2, 1], &Settings { stale_ms: Some(2_000), ..three() });
    cluster.spaces[0].may_lack_backup = true;
    let sources = super::sources("stale=1s only_in=a survive=region loss=1m");
    let input = crate::Input::read_for(&sources, &cluster, crate::Assumptions::standard()).unwrap();
    let advice = format!("{:?}", crate::judge(&input, cluster).review.unwrap().advice);
    for command in ["--stale 1000ms", "--regions a --strict", "backup verify"] {
        assert!(advice.contains(command), "{advice}");
    }
}

#[test]
fn the_advised_backup_of_a_strict_space_names_its_region() {
    let mut cluster =
        placed(&[3], &Settings { regions: vec!["a".into()], strict: true, ..three() });
    cluster.backup_age_s = None;
    let commands = Vec::from_iter(cluster.review(None).advice.into_iter().map(|it| it.command));
    assert_eq!(commands, ["quorate backup follow s3://BUCKET-a --region a --keep 7d"]);

    let mut other = cluster.spaces[0].clone();
    (other.name, other.settings.regions) = ("far".into(), vec!["b".into()]);
    cluster.spaces.push(other);
    assert_eq!(
        crate::commands::backups(&cluster, vec![&cluster.spaces[0]]),
        ["quorate backup follow s3://BUCKET-a --region a --without far --keep 7d"]
    );
}
