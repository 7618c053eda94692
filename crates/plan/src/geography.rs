//! Regions under the user's names, and the round trips between them.

mod sites;

use crate::units::Parsed;
use crate::words::{distinct, similar};
use sites::{NAMES, Provider, SITES, Site};
use std::collections::BTreeMap;

/// The regions that the user or the cluster has named, with the round trips that were given or measured.
#[derive(Clone, Debug, Default)]
pub(crate) struct Geography {
    given: BTreeMap<String, BTreeMap<String, f64>>,
}

impl Geography {
    pub(crate) fn add_region(&mut self, region: &str) {
        self.given.entry(region.into()).or_default();
    }

    /// Adopts the built-in names in these lists. A cloud region comes first, so that its city means it.
    pub(crate) fn adopt<'a>(&mut self, lists: impl Iterator<Item = &'a str>) {
        let mut names = Vec::from_iter(lists.flat_map(|it| self.split(it)).filter_map(built_in));
        names.sort_by_key(|name| provider(name).is_none());
        for name in names {
            if let Some(region) = self.find(name) {
                self.add_region(&region);
            }
        }
    }

    pub(crate) fn set(&mut self, a: &str, b: &str, ms: f64) {
        for (from, to) in [(a, b), (b, a)] {
            self.given.entry(from.into()).or_default().insert(to.into(), ms);
        }
    }

    /// Returns the round trip between two different regions. A region of unknown location is reached through
    /// a neighbour.
    pub(crate) fn round_trip_ms(&self, a: &str, b: &str) -> Option<f64> {
        let direct = |a: &str, b: &str| match a == b {
            true => Some(0.0),
            false => self.known_ms(a, b).or_else(|| Some(site(a)?.estimated_ms(site(b)?))),
        };
        direct(a, b).or_else(|| {
            let routes = self.neighbours(a).flat_map(|from| {
                self.neighbours(b).filter_map(move |to| Some(from.1 + direct(from.0, to.0)? + to.1))
            });
            routes.reduce(f64::min)
        })
    }

    /// Returns a round trip that is not an estimate.
    pub(crate) fn known_ms(&self, a: &str, b: &str) -> Option<f64> {
        self.given
            .get(a)
            .and_then(|from| from.get(b).copied())
            .or_else(|| site(a)?.measured_ms(site(b)?))
    }

    fn neighbours<'a>(&'a self, region: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.given
            .get(region)
            .into_iter()
            .flatten()
            .map(|(name, ms)| (name.as_str(), *ms))
            .chain([(region, 0.0)])
    }

    /// Returns a region from which no distance is known.
    pub(crate) fn isolated(&self) -> Option<&str> {
        self.given
            .iter()
            .find(|(name, trips)| site(name).is_none() && trips.is_empty())
            .map(|it| it.0.as_str())
    }

    /// Returns the regions that a plan may use.
    pub(crate) fn regions(&self) -> Vec<&str> {
        let avoids_estimates = self.providers().is_empty()
            && self.given.keys().filter_map(|it| site(it)).all(Site::is_measured);
        let has_others = self.isolated().is_none();
        let others = self.others(|site| has_others && (site.is_measured() || !avoids_estimates));
        self.given.keys().map(String::as_str).chain(others).collect()
    }

    fn providers(&self) -> Vec<Provider> {
        distinct(self.given.keys().filter_map(|it| provider(it)))
    }

    /// Names the unnamed sites of the user's providers, or else of any.
    fn others(&self, is_wanted: impl Fn(&Site) -> bool) -> Vec<&str> {
        let (providers, named) =
            (self.providers(), Vec::from_iter(self.given.keys().filter_map(|it| site(it))));
        let name = |site: &Site| match providers[..] {
            [] => site.regions.iter().any(Option::is_some).then(|| site.city()),
            _ => providers.iter().find_map(|it| site.regions[*it]),
        };
        SITES.iter().filter(|it| is_wanted(it) && !named.contains(it)).filter_map(name).collect()
    }

    /// Returns the known region that `name` means.
    pub(crate) fn find(&self, name: &str) -> Option<String> {
        let given = self.given.keys().filter(|known| known.eq_ignore_ascii_case(name));
        given.max_by_key(|known| *known == name).cloned().or_else(|| {
            let name = built_in(name)?;
            // A cloud region is its city. Two names of cities may be two places of the user's own.
            let is_same = |known: &&String| {
                site(known) == site(name)
                    && (*known == name || provider(known).is_some() != provider(name).is_some())
            };
            Some(self.given.keys().find(is_same).map_or(name, |it| it).into())
        })
    }

    /// Splits a list at commas, and at spaces that are not part of a name.
    pub(crate) fn split<'a>(&self, text: &'a str) -> Vec<&'a str> {
        let words = |item: &'a str| match self.find(item).is_none()
            && item.split_whitespace().all(|it| self.find(it).is_some() || is_area(it))
        {
            true => item.split_whitespace().collect(),
            false => vec![item],
        };
        text.split([',', ';']).map(str::trim).flat_map(words).collect()
    }

    /// Parses a list of known regions. With `has_areas`, a country or `eu` stands for all regions in it.
    pub(crate) fn parse_list(&self, text: &str, has_areas: bool) -> Parsed<Vec<String>> {
        let mut regions = Vec::new();
        for name in self.split(text) {
            let area = plain(name);
            let is_country = has_areas
                && is_area(name)
                && !self.given.keys().any(|it| it.eq_ignore_ascii_case(name));
            if let Some(region) = self.find(name).filter(|_| !is_country) {
                regions.push(region);
            } else if is_area(name) {
                let named = self
                    .given
                    .keys()
                    .map(String::as_str)
                    .filter(|it| site(it).is_some_and(|it| it.is_in(&area)));
                let all = Vec::from_iter(
                    named.chain(self.others(|it| it.is_in(&area))).map(String::from),
                );
                if all.is_empty() {
                    return Err(format!(
                        "a country in which your provider has a region, unlike '{name}'"
                    ));
                } else if !has_areas {
                    return Err(format!("a region in '{name}': {}", all.join(", ")));
                }
                regions.extend(all);
            } else if name.contains([':', '%']) {
                return Err("regions without shares; the load is taken to be equal in each".into());
            } else {
                let hint = meant(name).map_or(String::new(), |it| format!(" did you mean '{it}'?"));
                return Err(format!(
                    "a known region instead of '{name}';{hint} for a new region, give a round trip, \
                     as in --assume round_trips.{area}.frankfurt=20ms"
                ));
            }
        }
        if regions.is_empty() { Err("at least one region".into()) } else { Ok(distinct(regions)) }
    }
}

pub(crate) fn country(region: &str) -> Option<&'static str> {
    site(region).map(|it| it.country)
}

pub(crate) fn is_area(name: &str) -> bool {
    SITES.iter().any(|it| it.is_in(&plain(name)))
}

/// Returns the built-in name of which this one may be a misspelling.
pub(crate) fn meant(name: &str) -> Option<&'static str> {
    similar(&plain(name), &Vec::from_iter(NAMES.keys().copied()))
}

fn site(region: &str) -> Option<&'static Site> {
    NAMES.get(region).map(|it| it.0)
}

fn provider(region: &str) -> Option<Provider> {
    NAMES.get(region)?.1
}

fn plain(name: &str) -> String {
    name.to_lowercase()
        .replace([' ', '_'], "-")
        .replace('ã', "a")
        .replace('ü', "u")
        .replace('é', "e")
}

/// Azure shows `westeurope` as "West Europe".
fn built_in(name: &str) -> Option<&'static str> {
    let spellings = [plain(name), plain(&name.replace(' ', ""))];
    spellings.iter().find_map(|it| Some(*NAMES.get_key_value(it.as_str())?.0))
}
