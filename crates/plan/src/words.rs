//! Formats figures to the two digits that a prediction is good for.

pub(crate) const MINUTE_S: f64 = 60.0;
pub(crate) const HOUR_S: f64 = 60.0 * MINUTE_S;
pub(crate) const YEAR_S: f64 = 365.25 * 24.0 * HOUR_S;

/// Names in a sentence.
/// At the bound: the others are counted.
const NAMES_MAX: usize = 5;

/// `0.66`, `3.7`, `248`, `12,085`.
pub(crate) fn number(value: f64) -> String {
    if value < 10.0 {
        let text = format!("{value:.*}", if value < 1.0 { 2 } else { 1 });
        return text.trim_end_matches('0').trim_end_matches('.').into();
    }
    let mut digits = format!("{value:.0}");
    for at in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

/// `0.5 s`, `20 min`, `2.9 h`.
pub(crate) fn time(seconds: f64) -> String {
    let (factor, unit) = time_unit(seconds);
    format!("{} {unit}", number(seconds / factor))
}

/// `20 min (6.7-60)`.
pub(crate) fn time_range(seconds: f64, [low, high]: [f64; 2]) -> String {
    let factor = time_unit(seconds).0;
    format!("{} ({}-{})", time(seconds), number(low / factor), number(high / factor))
}

fn time_unit(seconds: f64) -> (f64, &'static str) {
    match seconds {
        ..MINUTE_S => (1.0, "s"),
        ..HOUR_S => (MINUTE_S, "min"),
        _ => (HOUR_S, "h"),
    }
}

pub(crate) fn milliseconds(ms: f64) -> String {
    if ms.is_finite() { format!("{} ms", number(ms)) } else { "unknown".into() }
}

pub(crate) fn size(gb: f64) -> String {
    match gb {
        ..1.0 => format!("{} MB", number(gb * 1_024.0)),
        ..1_024.0 => format!("{} GB", number(gb)),
        _ => format!("{} TB", number(gb / 1_024.0)),
    }
}

/// The time span of acknowledged writes that a failure loses.
pub(crate) fn loss(seconds: f64) -> String {
    match seconds {
        0.0 => "none".into(),
        f64::INFINITY => "up to all".into(),
        _ => time(seconds),
    }
}

/// `1 node`, `2 nodes`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// `a, b and c`.
pub(crate) fn list(names: impl IntoIterator<Item = impl ToString>, conjunction: &str) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.len() > NAMES_MAX {
        let others = names.drain(NAMES_MAX - 1..).count();
        names.push(format!("{others} others"));
    }
    match names.split_last() {
        Some((last, [_, ..])) => {
            format!("{} {conjunction} {last}", names[..names.len() - 1].join(", "))
        }
        _ => names.concat(),
    }
}

/// Removes repetitions and keeps the order.
pub(crate) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut all = Vec::new();
    for item in items {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    all
}

/// Suggests the known name that `word` resembles, or else lists them all.
pub(crate) fn suggest(word: &str, known: &[&str]) -> String {
    match similar(word, known) {
        Some(best) => format!("did you mean '{best}'?"),
        None => format!("expected one of {}.", known.join(", ")),
    }
}

pub(crate) fn similar<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let similarity = |name: &&str| strsim::jaro_winkler(word, name);
    known
        .iter()
        .copied()
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)))
        .filter(|it| similarity(it) > 0.85)
}
