//! The places that the planner knows, their cloud regions, and the distances between them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The round trips in milliseconds from each of the first sites to those before it. They are one public
/// cloud's medians for June 2026, averaged over both directions.
const MEASURED: [&[u16]; 13] = [
    &[],
    &[12],
    &[14, 16],
    &[17, 10, 14],
    &[27, 20, 19, 13],
    &[95, 90, 86, 80, 74],
    &[111, 106, 102, 98, 92, 22],
    &[158, 151, 147, 146, 140, 78, 49],
    &[198, 190, 189, 182, 174, 120, 140, 180],
    &[142, 137, 140, 137, 148, 204, 220, 218, 306],
    &[168, 162, 172, 168, 176, 236, 206, 166, 338, 60],
    &[235, 228, 235, 228, 228, 172, 144, 102, 264, 126, 73],
    &[266, 258, 268, 262, 265, 201, 188, 166, 298, 152, 96, 104],
];

/// Beyond this distance, routes follow a few cables, so a measured route is the better guide.
const LONG_HAUL_KM: f64 = 3_000.0;
const EARTH_RADIUS_KM: f64 = 6_371.0;

/// The members of the European Union that have a site.
const EU: &str =
    "austria belgium denmark finland france germany ireland italy netherlands poland spain sweden";

/// An index into [`Site::regions`]: AWS, Google Cloud or Azure.
pub(super) type Provider = usize;

#[derive(Debug, PartialEq)]
pub(super) struct Site {
    index: usize,
    names: Vec<&'static str>,
    pub(super) country: &'static str,
    /// Latitude and longitude, in radians.
    position: [f64; 2],
    pub(super) regions: [Option<&'static str>; 3],
}

pub(super) static SITES: LazyLock<Vec<Site>> = LazyLock::new(|| {
    let site = |(index, line): (usize, &'static str)| {
        let cells = Vec::from_iter(line.split_whitespace());
        Site {
            index,
            names: cells[0].split(',').collect(),
            country: cells[1],
            position: [2, 3].map(|at| cells[at].parse::<f64>().expect("degrees").to_radians()),
            regions: [4, 5, 6].map(|at| Some(cells[at]).filter(|it| *it != "-")),
        }
    };
    include_str!("sites.txt").lines().skip(1).enumerate().map(site).collect()
});

/// Every name of a site. A country that has one site stands for it.
pub(super) static NAMES: LazyLock<BTreeMap<&str, (&Site, Option<Provider>)>> =
    LazyLock::new(|| {
        let mut names = BTreeMap::new();
        for site in SITES.iter() {
            let is_alone = SITES.iter().filter(|it| it.country == site.country).count() == 1;
            names.extend(
                site.names
                    .iter()
                    .copied()
                    .chain(is_alone.then_some(site.country))
                    .map(|it| (it, (site, None))),
            );
            names.extend(
                (0..)
                    .zip(site.regions)
                    .filter_map(|(provider, name)| Some((name?, (site, Some(provider))))),
            );
        }
        names
    });

impl Site {
    pub(super) fn city(&self) -> &'static str {
        self.names[0]
    }

    pub(super) fn is_measured(&self) -> bool {
        self.index < MEASURED.len()
    }

    /// Whether it lies in a country, or in `eu`.
    pub(super) fn is_in(&self, area: &str) -> bool {
        match area {
            "eu" => EU.split(' ').any(|it| it == self.country),
            "usa" | "united-states" => self.country == "us",
            "united-kingdom" => self.country == "uk",
            country => self.country == country,
        }
    }

    pub(super) fn measured_ms(&self, other: &Self) -> Option<f64> {
        let row = MEASURED.get(self.index.max(other.index))?;
        row.get(self.index.min(other.index)).map(|ms| f64::from(*ms))
    }

    pub(super) fn estimated_ms(&self, other: &Self) -> f64 {
        static ALL: LazyLock<Vec<Vec<f64>>> = LazyLock::new(|| {
            let hubs = Vec::from_iter(&SITES[..MEASURED.len()]);
            SITES.iter().map(|a| SITES.iter().map(|b| estimate(a, b, &hubs)).collect()).collect()
        });
        ALL[self.index][other.index]
    }

    fn km(&self, other: &Self) -> f64 {
        let ([a, x], [b, y]) = (self.position, other.position);
        EARTH_RADIUS_KM * (a.sin() * b.sin() + a.cos() * b.cos() * (x - y).cos()).min(1.0).acos()
    }
}

/// Scales the route between the nearest `hubs`, or else assumes a typical route over land.
fn estimate(a: &Site, b: &Site, hubs: &[&Site]) -> f64 {
    let [from, to] = [a, b]
        .map(|site| hubs.iter().min_by_key(|hub| hub.km(site) as u64).expect("there are hubs"));
    match from.measured_ms(to) {
        Some(ms) if a.km(b).min(from.km(to)) > LONG_HAUL_KM => ms * a.km(b) / from.km(to),
        _ => 6.0 + 0.016 * a.km(b),
    }
    .round()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_near_the_measurements_that_they_have_not_seen() {
        let (measured, mut factors) = (&SITES[..MEASURED.len()], Vec::new());
        for a in measured {
            let hubs = Vec::from_iter(measured.iter().filter(|it| *it != a));
            let ratios = hubs.iter().map(|b| estimate(a, b, &hubs) / a.measured_ms(b).unwrap());
            factors.extend(ratios.map(|it| it.max(1.0 / it)));
        }
        factors.sort_by(f64::total_cmp);
        assert!(
            factors[factors.len() / 2] < 1.2 && factors[factors.len() - 1] < 2.0,
            "{factors:?}"
        );
    }
}
