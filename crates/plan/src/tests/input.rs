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
    assert_eq!((people.survive, people.read_within_ms), (default.survive, Some(20.0)));
    assert_eq!((default.stale_ms, people.stale_ms), (Some(5_000), None));
}

#[test]
fn errors_name_the_line_the_value_and_what_is_expected() {
    for (line, expected) in [
        ("data = 20", "f.toml, line 2: invalid data '20': expected a size with a unit"),
        ("reads = 5.000", "cannot separate thousands"),
        ("prefix = 'user:*'", "without '*'"),
        ("prefix = 'user:*:mail'", "without '*'"),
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
        let value = format!("1{}", it.value);
        let replaced = plan(&format!("users=paris,tokyo {}={value}", it.name)).assumed;
        assert!(replaced.iter().any(|new| new.name == it.name && new.value == value), "{it:?}");
        let name = it.name.split_once('.').unwrap().1;
        assert!(name.contains('.') || manual.contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn measurements_replace_the_cpu_figures_that_are_not_given() {
    let sample = |(in_cluster, value_bytes, read_us, write_us)| crate::CpuSample {
        in_cluster,
        value_bytes,
        read_us,
        write_us,
    };
    // A standalone node lies on a line. In the cluster, noise makes larger reads cheaper.
    let samples = [
        (false, 0, 10.0, 20.0),
        (false, 1 << 19, 110.0, 1_020.0),
        (false, 1 << 20, 210.0, 2_020.0),
        (true, 0, 31.0, 40.0),
        (true, 1 << 20, 29.0, 40.0),
    ];
    let mut input = Input::read(&sources("reads=10k writes=0 machine.write_cpu=7us")).unwrap();
    input.calibrate(&samples.map(sample));
    let report = crate::plan(&input);
    let cpu = report.assumed.iter().filter(|it| it.name.contains("_cpu"));
    assert_eq!(
        Vec::from_iter(cpu.map(|it| it.value.as_str())),
        ["10us", "7us", "30us", "40us", "60us", "0.20ms", "2.00ms", "0.00ms", "0.00ms"]
    );
    assert!((report.machines[0].peak.busy_cores - 0.1).abs() < 0.001);
}

#[test]
fn own_places_stay_apart_although_their_names_are_built_in() {
    let report = plan("users=oregon,seattle round_trips.oregon.seattle=9ms");
    assert_eq!(report.users(0), ["oregon", "seattle"]);
}
