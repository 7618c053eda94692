use super::{SHOP, file, plan, sources};
use crate::Input;

#[test]
fn spellings_are_equal() {
    let read = |line| file(&format!("users = 'paris'\n{line}")).unwrap().spaces;
    for [a, b] in [
        ["reads = 5000", "reads = '5,000/s'"],
        ["reads = 1_500_000", "Reads = '1.5 M'"],
        ["downtime = '99.999%'", "downtime = '99,999 %'"],
        ["loss = 0", "loss = 'none'"],
        ["read_within = '1.5ms'", "read-within = '1500 us'"],
        ["only_in = ['frankfurt', 'sao-paulo']", "only_in = 'Frankfurt, São Paulo'"],
        ["reads = '5000 qps'", "reads = '432M/day'"],
        ["downtime = '5m/month'", "downtime = '1h a year'"],
        ["downtime = 99.9", "downtime = '99.9%'"],
    ] {
        assert_eq!(read(a), read(b));
    }
    assert_eq!(file(SHOP).unwrap().spaces, file(&SHOP.replace('\n', "\r")).unwrap().spaces);
}

#[test]
fn spaces_inherit_requirements_but_not_concessions() {
    let [default, people, _] = &file(SHOP).unwrap().spaces[..] else { panic!() };
    assert_eq!((people.survive, people.read_within_ms), (default.survive, Some(5.0)));
    assert_eq!((default.stale_ms, people.stale_ms), (Some(5_000), None));
}

#[test]
fn errors_name_the_line_the_value_and_what_is_expected() {
    for (line, expected) in [
        ("data = 20", "f.toml, line 2: invalid data '20': expected a size with a unit"),
        ("reads = 5.000", "cannot separate thousands"),
        ("prefix = 'user:*'", "without '*'"),
        ("prefix = 'user:*:mail'\nonly_in = 'paris'", "is not a pattern"),
        ("round_trips.paris.frankfrt = '9ms'", "did you mean 'frankfurt'?"),
        (
            "only_in = 'paris'\n[[space]]\nname = 'a'\nprefix = 'a'\ndistrust = true",
            "line 3: a space with distrust cannot lie inside",
        ),
        ("reads = nan", "line 2: invalid reads 'nan': expected requests per second"),
        ("downtime = 30", "line 2: invalid downtime '30': expected a time per year"),
        (
            "survive = 'rack'",
            "line 2: invalid survive 'rack': expected nothing, node, zone or region",
        ),
        ("only_in = ['frankfrut']", "did you mean 'frankfurt'?"),
        ("only_in = []", "expected at least one region"),
        ("surive = 'zone'", "line 2: 'surive' is not a need; did you mean 'survive'?"),
        ("stale = 5s", "line 2: cannot read 'stale = 5s'"),
        ("[space]\nname = 'a'", "line 2: expected [[space]]"),
        ("[[space]]\nname = 'a'", "line 2: space 'a': every space except default needs a prefix"),
        ("[prices]\ncore = -1", "line 3: invalid prices.core '-1': expected a number"),
        ("[prices]\nloss = 0", "line 3: 'prices.loss': needs belong above"),
        ("only_in = 'dc1'\n[round_trips]\ndc1.dc2 = '9ms'", "between paris and dc1 is unknown"),
        ("[[node]]\nzone = 'a'", "line 2: this node needs a region"),
    ] {
        let error = file(&format!("users = 'paris'\n{line}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(
        Input::read(&sources("users=eu-central-1 only_in=netherlands"))
            .unwrap_err()
            .contains("your provider")
    );
    assert!(Input::read(&sources("users=frankfrut")).unwrap_err().contains("did you mean"));
}

#[test]
fn every_shown_assumption_can_be_replaced_and_is_documented() {
    let manual = include_str!("../../../../docs/planning.md");
    for it in plan("users=paris,tokyo").assumed {
        let value = if it.name == "machine.cpu" { "fast".into() } else { format!("1{}", it.value) };
        let replaced = plan(&format!("users=paris,tokyo {}={value}", it.name)).assumed;
        assert!(replaced.iter().any(|new| new.name == it.name && new.value == value), "{it:?}");
        let name = it.name.split_once('.').unwrap().1;
        assert!(name.contains('.') || manual.contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn fast_cores_lower_the_cpu_figures_that_are_not_given() {
    let busy = |more: &str| plan(&format!("reads=10k writes=0 {more}")).machines[0].peak.busy_cores;
    assert!(busy("machine.cpu=fast") < 0.6 * busy("machine.cpu=standard"));
    assert!((busy("machine.cpu=fast machine.cpu=standard") - busy("data=1gb")).abs() < 1e-9);
    for line in ["machine.cpu=fast machine.read_cpu=1ms", "machine.read_cpu=1ms machine.cpu=fast"] {
        assert!((busy(&format!("machine.cores_max=64 {line}")) - 10.0).abs() < 0.01, "{line}");
    }
    let error = Input::read(&sources("machine.cpu=3ghz")).unwrap_err();
    assert!(error.contains("expected standard or fast"), "{error}");
}

#[test]
fn own_places_stay_apart_although_their_names_are_built_in() {
    let report = plan("users=oregon,seattle round_trips.oregon.seattle=9ms");
    assert_eq!(report.users(0), ["oregon", "seattle"]);
}
