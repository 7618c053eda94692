//! Reads needs and assumptions from flags and a file. An error names the place, the value and what
//! is expected.

mod file;

use crate::assumptions::Assumptions;
use crate::calibration::CpuSample;
use crate::cluster::{Cluster, Node};
use crate::geography::{self, Geography};
use crate::needs::{DEFAULT, Needs, identifier};
use crate::search::NODES_MAX;
use crate::units;
use crate::words::{distinct, suggest};

/// The spaces of a plan.
/// At the bound: the file is refused.
const SPACES_MAX: usize = 64;

/// The space of the top-level needs, if that cannot be the default space.
pub(crate) const APP_SPACE: (&str, &str) = ("app", "app:");

/// The region of an application whose location is not stated.
const UNNAMED_REGION: &str = "local";

/// What the user gave. Flags override the top of the file.
#[derive(Debug, Default)]
pub struct Sources {
    /// The name and text of a TOML file.
    pub file: Option<(String, String)>,
    /// The name of each flag that states a need, and its value.
    pub flags: Vec<(String, String)>,
    /// The values of `--assume`, as `NAME=VALUE`.
    pub assume: Vec<String>,
}

/// A validated question for the planner.
#[derive(Clone, Debug)]
pub struct Input {
    pub(crate) spaces: Vec<Needs>,
    /// The nodes to use; empty if the planner chooses them.
    pub(crate) nodes: Vec<Node>,
    pub(crate) assumptions: Assumptions,
    /// Whether advice should use the syntax of the file.
    pub(crate) has_file: bool,
    /// The needs that describe the load, as they were written.
    pub(crate) stated_load: Vec<String>,
}

#[derive(Default)]
struct Entries {
    needs: Vec<Entry>,
    spaces: Vec<Section>,
    nodes: Vec<Section>,
    assumptions: Vec<Entry>,
}

struct Section {
    place: String,
    entries: Vec<Entry>,
}

struct Entry {
    place: String,
    name: String,
    value: String,
}

impl Input {
    /// Reads the input for [`crate::plan`].
    pub fn read(sources: &Sources) -> Result<Self, String> {
        let entries = Entries::of(sources)?;
        let mut input = Self::new(sources, &entries, Assumptions::standard())?;
        for section in &entries.nodes {
            input.add_node(section)?;
        }
        let users = distinct(input.nodes.iter().map(|node| node.region.clone()));
        // One place of unknown location needs no distances.
        if let [name] = distinct(entries.named(&["users"]).map(|it| it.value.trim()))[..]
            && identifier(name).is_ok()
            && geography::meant(name).is_none()
            && !geography::is_area(name)
        {
            input.region(name)?;
        }
        let mut top = input.needs(Needs { users, ..Needs::default() }, &entries.needs)?;
        if top.users.is_empty() && entries.named(&["users"]).next().is_none() {
            top.users = vec![input.region(top.only_in.first().map_or(UNNAMED_REGION, |it| it))?];
        }
        if top.name == DEFAULT && !top.prefix.is_empty() {
            top.name = APP_SPACE.0.into();
        }
        let own = entries.spaces.iter().map(|it| input.needs(top.inherited(), &it.entries));
        let own = own.collect::<Result<Vec<_>, _>>()?;
        // Otherwise the top of the file only has requirements for the spaces to inherit.
        let describes_keys = Needs { name: DEFAULT.into(), ..top.inherited() } != top;
        let has_default = own.iter().any(|it| it.name == DEFAULT);
        if own.is_empty() || describes_keys || !top.users.is_empty() && !has_default {
            input.add_space(top)?;
        }
        for (needs, section) in own.into_iter().zip(&entries.spaces) {
            input.add_space(needs).map_err(|why| format!("{}: {why}", section.place))?;
        }
        input
            .spaces
            .iter()
            .flat_map(|it| &it.only_in)
            .for_each(|it| input.assumptions.geography.add_region(it));
        input.check_round_trips().map(|()| input)
    }

    /// Reads the input for [`crate::judge`]. Top-level needs apply to every space of the cluster.
    pub fn read_for(
        sources: &Sources,
        cluster: &Cluster,
        mut measured: Assumptions,
    ) -> Result<Self, String> {
        let entries = Entries::of(sources)?;
        let users = distinct(cluster.nodes.iter().map(|node| node.region.clone()));
        users.iter().for_each(|region| measured.geography.add_region(region));
        let mut input = Self::new(sources, &entries, measured)?;
        let top = input.needs(Needs { users, ..Needs::default() }, &entries.needs)?;
        let names = Vec::from_iter(cluster.spaces.iter().map(|space| space.name.as_str()));
        input.spaces.extend(names.iter().map(|name| Needs { name: (*name).into(), ..top.clone() }));
        for Section { place, entries } in &entries.spaces {
            let needs = input.needs(top.inherited(), entries)?;
            let at = names.iter().position(|name| *name == needs.name).ok_or_else(|| {
                format!(
                    "{place}: the cluster has no space '{}'; {}",
                    needs.name,
                    suggest(&needs.name, &names)
                )
            })?;
            input.spaces[at] = needs;
        }
        Ok(input)
    }

    /// Fits the CPU figures that the user has not given. Each topology needs samples of two sizes or more.
    pub fn calibrate(&mut self, samples: &[CpuSample]) {
        self.assumptions.calibrate(samples);
    }

    fn new(sources: &Sources, entries: &Entries, assumptions: Assumptions) -> Result<Self, String> {
        let mut input = Self {
            spaces: Vec::new(),
            nodes: Vec::new(),
            assumptions,
            has_file: sources.file.is_some(),
            stated_load: entries
                .named(&["reads", "writes", "data", "value_size"])
                .map(|it| format!("{} {}", it.name, it.value))
                .collect(),
        };
        let allowed = Vec::from_iter(
            entries
                .named(&["only_in"])
                .flat_map(|it| input.assumptions.geography.split(&it.value))
                .filter(|it| !geography::is_area(it)),
        );
        let lists = entries.named(&["users", "region"]).map(|it| it.value.as_str()).chain(allowed);
        let ends = entries.assumptions.iter().flat_map(|it| it.name.split('.').skip(1));
        input.assumptions.geography.adopt(lists.chain(ends));
        for entry in &entries.assumptions {
            input.assume(entry).map_err(|why| entry.error(why))?;
        }
        Ok(input)
    }

    fn assume(&mut self, entry: &Entry) -> Result<(), String> {
        let value = entry.value.trim();
        match Vec::from_iter(entry.name.split('.'))[..] {
            [_, a, b] if entry.key().starts_with("round_trips.") => {
                let (a, b) = (self.region(a)?, self.region(b)?);
                if a == b {
                    return Err(format!(
                        "'{}' names one region twice; set round_trips.other_zone",
                        entry.name
                    ));
                }
                let ms = units::milliseconds(value).map_err(|it| entry.invalid(&it))?;
                self.assumptions.set_round_trip(&a, &b, ms);
                Ok(())
            }
            _ => self.assumptions.set(&entry.key(), value),
        }
    }

    /// Finds a region, or introduces it.
    fn region(&mut self, name: &str) -> Result<String, String> {
        if let Some(known) = self.assumptions.geography.find(name) {
            return Ok(known);
        } else if ["any", "none", "follow"].contains(&name.to_lowercase().as_str()) {
            return Err(format!("'{name}' is a keyword; expected the name of a region"));
        }
        let name =
            identifier(name).map_err(|it| format!("invalid region '{name}': expected {it}"))?;
        let is_misspelt = |city: &&str| {
            name.len() > 5
                && !name.contains(char::is_numeric)
                && strsim::damerau_levenshtein(city, &name) == 1
        };
        if let Some(city) = Geography::default().regions().into_iter().find(is_misspelt) {
            return Err(format!("invalid region '{name}': did you mean '{city}'?"));
        }
        self.assumptions.geography.add_region(&name);
        Ok(name)
    }

    fn needs(&self, mut needs: Needs, entries: &[Entry]) -> Result<Needs, String> {
        for entry in entries {
            needs
                .set(&entry.key(), &entry.value, &self.assumptions.geography)
                .map_err(|why| entry.error(why))?;
        }
        Ok(needs)
    }

    fn add_node(&mut self, Section { place, entries }: &Section) -> Result<(), String> {
        let mut node = Node { zone: "a".into(), ..Node::default() };
        for entry in entries {
            let name = || identifier(&entry.value).map_err(|it| entry.error(entry.invalid(&it)));
            match entry.key().as_str() {
                "region" => {
                    node.region = self.region(&entry.value).map_err(|why| entry.error(why))?;
                }
                "zone" => node.zone = name()?,
                "name" => node.name = name()?,
                key => {
                    return Err(entry.error(format!(
                        "a node has no '{key}'; {}",
                        suggest(key, &["region", "zone", "name"])
                    )));
                }
            }
        }
        if node.name.is_empty() {
            let before = self.nodes.iter().filter(|it| it.region == node.region).count();
            node.name = format!("{}-{}", node.region, before + 1);
        }
        if node.region.is_empty() {
            Err(format!("{place}: this node needs a region"))
        } else if self.nodes.iter().any(|it| it.name == node.name)
            || node.name.parse::<u64>().is_ok()
        {
            Err(format!(
                "{place}: invalid name '{}': expected a unique name that is not a number",
                node.name
            ))
        } else if self.nodes.len() == NODES_MAX {
            Err(format!("{place}: a plan has at most {NODES_MAX} nodes"))
        } else {
            self.nodes.push(node);
            Ok(())
        }
    }

    fn add_space(&mut self, needs: Needs) -> Result<(), String> {
        let Needs { name, prefix, .. } = &needs;
        if name.is_empty() || name.starts_with("database-") {
            return Err("this space needs a name, which may not begin with 'database-'".into());
        } else if prefix.is_empty() != (name == DEFAULT) {
            return Err(format!(
                "space '{name}': every space except default needs a prefix, and default has none"
            ));
        } else if needs.users.is_empty() {
            return Err(format!(
                "space '{name}' needs the regions of its application, as in users = [\"frankfurt\"]"
            ));
        } else if self.spaces.len() == SPACES_MAX {
            return Err(format!("a plan has at most {SPACES_MAX} spaces"));
        }
        for other in &self.spaces {
            let ((a, own), (b, others)) = (identity(&needs), identity(other));
            let nest = !own.is_empty()
                && !others.is_empty()
                && (own.starts_with(others) || others.starts_with(own));
            if a == b || own == others || *name == other.name {
                return Err(format!(
                    "space '{a}' with prefix '{own}' repeats the name or prefix of an earlier space, '{b}' with '{others}'"
                ));
            } else if encloses(&needs, other) || encloses(other, &needs) {
                return Err("a space with distrust cannot lie inside a default space with only_in; give the needs at the top a prefix".into());
            } else if nest && (needs.distrust || other.distrust) {
                return Err(format!(
                    "the prefixes '{own}' and '{others}' overlap, which a space with distrust forbids"
                ));
            }
        }
        self.spaces.push(needs);
        Ok(())
    }

    fn check_round_trips(&self) -> Result<(), String> {
        let named = self.spaces.iter().flat_map(|it| it.users.iter().chain(&it.only_in));
        let regions = distinct(named.chain(self.nodes.iter().map(|node| &node.region)));
        let mut pairs = regions.iter().flat_map(|a| regions.iter().map(move |b| (a, b)));
        match pairs.find(|(a, b)| self.assumptions.between_ms(a, b).is_infinite()) {
            Some((a, b)) => Err(format!(
                "the round trip between {a} and {b} is unknown; give it, as in --assume \
                 round_trips.{a}.{b}=20ms, or {a}.{b} = \"20ms\" below [round_trips]"
            )),
            None => Ok(()),
        }
    }
}

/// Whether `outer` may become a strict default space around a byzantine one.
fn encloses(outer: &Needs, inner: &Needs) -> bool {
    outer.prefix.is_empty() && !outer.only_in.is_empty() && !outer.distrust && inner.distrust
}

/// Returns the name and prefix that a space may end up with.
fn identity(needs: &Needs) -> (&str, &str) {
    if needs.prefix.is_empty() && (needs.merge || needs.distrust) {
        APP_SPACE
    } else {
        (&needs.name, &needs.prefix)
    }
}

impl Entries {
    /// Returns the needs and the facts about nodes that have one of these names.
    fn named(&self, names: &[&str]) -> impl Iterator<Item = &Entry> {
        let sections = self.spaces.iter().chain(&self.nodes).flat_map(|it| &it.entries);
        self.needs.iter().chain(sections).filter(|it| names.contains(&&*it.key()))
    }

    fn of(sources: &Sources) -> Result<Self, String> {
        let read = sources.file.as_ref().map(|(name, text)| file::read(name, text));
        let mut all = read.transpose()?.unwrap_or_default();
        for (name, value) in sources.flags.iter().cloned() {
            all.needs.push(Entry { place: format!("--{name}"), name, value });
        }
        for text in &sources.assume {
            let (name, value) = text.split_once('=').ok_or_else(|| {
                format!("invalid --assume '{text}': expected NAME=VALUE, such as prices.core=20")
            })?;
            all.assumptions.push(Entry {
                place: "--assume".into(),
                name: name.trim().into(),
                value: value.into(),
            });
        }
        Ok(all)
    }
}

impl Entry {
    fn key(&self) -> String {
        self.name.to_lowercase().replace('-', "_")
    }

    fn invalid(&self, expected: &str) -> String {
        format!("invalid {} '{}': expected {expected}", self.name, self.value)
    }

    fn error(&self, why: impl std::fmt::Display) -> String {
        format!("{}: {why}", self.place)
    }
}
