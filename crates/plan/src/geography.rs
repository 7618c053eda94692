//! Regions, and the round trips between them.

use crate::units::Parsed;
use crate::words::{distinct, suggest};
use std::collections::BTreeMap;

/// Each city, the cloud regions in or near it, and its round trips in milliseconds to the cities
/// above it. They are one public cloud's medians for June 2026, averaged over both directions.
const CITIES: [(&str, &str, &[u16]); 13] = [
    ("frankfurt", "eu-central-1 europe-west3 germanywestcentral", &[]),
    ("paris", "eu-west-3 europe-west9 francecentral", &[12]),
    ("amsterdam", "europe-west4 westeurope", &[14, 16]),
    ("london", "eu-west-2 europe-west2 uksouth", &[17, 10, 14]),
    ("dublin", "eu-west-1 northeurope", &[27, 20, 19, 13]),
    ("virginia", "us-east-1 us-east4 eastus", &[95, 90, 86, 80, 74]),
    ("chicago", "northcentralus", &[111, 106, 102, 98, 92, 22]),
    ("seattle", "us-west-2 us-west1 westus2", &[158, 151, 147, 146, 140, 78, 49]),
    (
        "sao-paulo",
        "sa-east-1 southamerica-east1 brazilsouth",
        &[198, 190, 189, 182, 174, 120, 140, 180],
    ),
    ("mumbai", "ap-south-1 asia-south1 westindia", &[142, 137, 140, 137, 148, 204, 220, 218, 306]),
    (
        "singapore",
        "ap-southeast-1 asia-southeast1 southeastasia",
        &[168, 162, 172, 168, 176, 236, 206, 166, 338, 60],
    ),
    (
        "tokyo",
        "ap-northeast-1 asia-northeast1 japaneast",
        &[235, 228, 235, 228, 228, 172, 144, 102, 264, 126, 73],
    ),
    (
        "sydney",
        "ap-southeast-2 australia-southeast1 australiaeast",
        &[266, 258, 268, 262, 265, 201, 188, 166, 298, 152, 96, 104],
    ),
];

/// The built-in round trips, and those that were given or measured.
#[derive(Clone, Debug, Default)]
pub(crate) struct Geography {
    given: BTreeMap<String, BTreeMap<String, f64>>,
}

impl Geography {
    pub(crate) fn add_region(&mut self, region: &str) {
        self.given.entry(region.into()).or_default();
    }

    pub(crate) fn set(&mut self, a: &str, b: &str, ms: f64) {
        for (from, to) in [(a, b), (b, a)] {
            self.given.entry(from.into()).or_default().insert(to.into(), ms);
        }
    }

    /// Returns the round trip between two different regions.
    pub(crate) fn round_trip_ms(&self, a: &str, b: &str) -> Option<f64> {
        self.given.get(a).and_then(|from| from.get(b).copied()).or_else(|| {
            let (a, b) = (city(a)?, city(b)?);
            CITIES[a.max(b)].2.get(a.min(b)).map(|ms| f64::from(*ms))
        })
    }

    pub(crate) fn regions(&self) -> Vec<&str> {
        distinct(self.given.keys().map(String::as_str).chain(CITIES.map(|city| city.0)))
    }

    /// Returns the known region that `name` means.
    pub(crate) fn find(&self, name: &str) -> Option<String> {
        let plain = name.to_lowercase().replace([' ', '_'], "-").replace('ã', "a");
        let given = self.given.keys().filter(|known| known.eq_ignore_ascii_case(name));
        let given = given.max_by_key(|known| *known == name).cloned();
        given.or_else(|| Some(CITIES[city(&plain)?].0.into()))
    }

    /// Parses a list of known regions.
    pub(crate) fn parse_list(&self, text: &str) -> Parsed<Vec<String>> {
        let items = text.split([',', ';']).map(str::trim);
        let names = items.flat_map(|item| match self.find(item) {
            Some(_) => vec![item],
            None => item.split_whitespace().collect(),
        });
        let regions = names.map(|name| {
            self.find(name).ok_or_else(|| {
                format!(
                    "a known region instead of '{name}'; {} For a new region, give its round trips, \
                     as in --assume round_trips.{name}.frankfurt=20ms",
                    suggest(&name.to_lowercase(), &self.regions()).replace("expected one of", "there are")
                )
            })
        });
        let regions = distinct(regions.collect::<Parsed<Vec<_>>>()?);
        if regions.is_empty() { Err("at least one region".into()) } else { Ok(regions) }
    }
}

fn city(name: &str) -> Option<usize> {
    let alias = || CITIES.iter().position(|city| city.1.split(' ').any(|alias| alias == name));
    CITIES.iter().position(|city| city.0 == name).or_else(alias)
}
