//! Drafts a charter. Nothing is binding until the members' operators accept it.

use super::rights::{self, Role};
use super::{REPLY_TIMEOUT, only, parse_member, reserve, text_of};
use crate::cli::SpaceOptions;
use crate::cli::byzantine::MemberOptions;
use quorate_base::hex::hex;
use quorate_base::ids::NodeId;
use quorate_base::text::printable;
use quorate_byzantine::{Access, Charter, Member, Profile, RULES};
use quorate_client::args::At;
use quorate_client::os::random;
use quorate_client::route::{Route, node_at};
use quorate_client::survey::{Survey, SurveyedNode};
use quorate_client::terminal::warn;
use quorate_cluster::regions;
use quorate_cluster::reserved::check_name;
use quorate_placement::spread;
use quorate_server::byzantine::charter_file::{
    self, by_id, format_member, parse_key, parse_members, read_text,
};
use std::collections::BTreeMap;

const DEFAULT_REPLICAS: u8 = 4;
const DEFAULT_TIMEOUT_MS: u64 = 500;
const DEFAULT_BYTES_MAX: u64 = 256 << 20;

/// The default timeout covers this many of the cluster's longest round trips.
const TIMEOUT_ROUND_TRIPS: u64 = 8;

/// The rights in a resumed space's charter, by member name. They replace the default ones.
type Rights = BTreeMap<String, Vec<(Access, Vec<u8>)>>;

/// A running node that could become a member.
struct Candidate {
    name: String,
    node: NodeId,
    /// The address in `--at` of a node of its cluster.
    entry: String,
    client_address: String,
    /// The host at which other nodes reach it.
    host: String,
    /// Its region and zone.
    site: (String, String),
    holds_data: bool,
    round_trip_ms: u64,
    /// The byzantine spaces that it hosts.
    spaces: Vec<String>,
}

/// Returns the text of a new space's first charter.
pub(in crate::admin) fn create(
    at: &At,
    (name, prefix): (&str, &str),
    options: &SpaceOptions,
    given: &MemberOptions,
) -> Result<String, String> {
    check_name(name)?;
    if given.rules.is_some_and(|it| it != RULES) {
        return Err(format!("a new space has rules = {RULES}; leave out --rules"));
    }
    let mut charter = Charter {
        space: [0; 32],
        name: name.into(),
        version: 1,
        rules: RULES,
        origin: None,
        profile: Profile::Production,
        prefix: prefix.into(),
        timeout_ms: DEFAULT_TIMEOUT_MS,
        bytes_max: options.max_size.unwrap_or(DEFAULT_BYTES_MAX),
        members: BTreeMap::new(),
    };
    for chunk in charter.space.as_chunks_mut().0 {
        *chunk = random().map_err(|error| error.to_string())?.to_le_bytes();
    }
    let mut inherited = Rights::new();
    if let Some((export, old)) = given.resume.as_ref().zip(given.old_charter.as_ref()) {
        let old = super::export::resume(&mut charter, charter_file::read(old)?, export)?;
        (charter.timeout_ms, charter.bytes_max) =
            (old.timeout_ms, options.max_size.unwrap_or(old.bytes_max));
        inherited.extend(old.members.into_values().map(|it| (it.name, it.rights)));
    }
    if given.members.is_empty() {
        add_nodes(&mut charter, at, options, (given, &inherited))?;
    } else {
        add_files(&mut charter, given, &inherited)?;
    }
    let names = |is_wanted: fn(&&Member) -> bool| {
        let mut names = Vec::from_iter(
            charter.members.values().filter(is_wanted).map(|it| printable(&it.name)),
        );
        names.sort_unstable();
        names.join(", ")
    };
    eprintln!(
        "replicas     {}\ngateways     {}\nfingerprint  {}\n\
         Review the charter, then run on each member's machine: quorate space accept FILE{}",
        names(|it| it.is_replica()),
        names(|it| !it.rights.is_empty()),
        hex(&charter.fingerprint()),
        charter.origin.map_or("", |_| " --export EXPORT")
    );
    for member in charter.members.values() {
        for (_, prefix) in member.rights.iter().filter(|it| it.0 == Access::Write) {
            let (name, prefix) = (printable(&member.name), charter_file::quoted(prefix));
            eprintln!("note: {name} may overwrite and delete the keys that begin with {prefix}");
        }
    }
    let both = names(|it| it.is_replica() && !it.rights.is_empty());
    if !both.is_empty() {
        eprintln!(
            "note: a faulty replica that is also a gateway ({both}) can misuse its rights and mislead its own clients"
        );
    }
    Ok(charter_file::format(&charter))
}

/// Returns a node's entry for a charter.
pub(super) fn key(
    at: &At,
    space: &str,
    (name, address): (Option<String>, Option<String>),
    is_replica: bool,
) -> Result<String, String> {
    let mut member = candidates(&only(at, &at.nodes[0]))?[0].member(at, space, is_replica, &[])?;
    member.name = name.unwrap_or(member.name);
    if let (None, Some(default)) = (&address, &member.address) {
        eprintln!(
            "the other members must reach this replica at {default}; --address sets another address"
        );
    }
    member.address = address.or(member.address);
    Ok(format_member(&member))
}

fn add_files(
    charter: &mut Charter,
    given: &MemberOptions,
    inherited: &Rights,
) -> Result<(), String> {
    let mut members = Vec::new();
    for file in &given.members {
        let text = read_text(file)?;
        let parsed = parse_members(&text).map_err(|why| format!("{}: {why}", file.display()))?;
        if given.members.len() > 1 && parsed.iter().filter(|it| it.is_replica()).count() > 1 {
            warn(Err(format!(
                "{} lists several replicas; a third of them can break the space",
                file.display()
            )));
        }
        members.extend(parsed);
    }
    let roles = roles(given, &Vec::from_iter(members.iter().map(|it| [&*it.name; 2])))?;
    for (member, mut role) in members.iter_mut().zip(roles) {
        if role != Role::Writer {
            rights::check_claimed(&charter.prefix, member)?;
        }
        member.rights.extend(inherited.get(&member.name).cloned().unwrap_or_default());
        if role == Role::Other
            && given.gateways.is_empty()
            && inherited.is_empty()
            && !member.is_replica()
            && member.rights.is_empty()
        {
            role = Role::Gateway;
        }
        member.rights.extend(role.rights(&charter.prefix, &member.name));
    }
    rights::check_apart(&charter.prefix, &members)?;
    charter.members = by_id(members)?;
    charter.check()?;
    if charter.members.values().all(|member| member.rights.is_empty()) {
        return Err(
            "no member could read or write: add one from `quorate space key --gateway`, or \
                    name replicas in --gateways"
                .into(),
        );
    }
    Ok(())
}

fn add_nodes(
    charter: &mut Charter,
    at: &At,
    options: &SpaceOptions,
    (given, inherited): (&MemberOptions, &Rights),
) -> Result<(), String> {
    let nodes = candidates(at)?;
    if let Some(node) = nodes.iter().find(|node| node.spaces.contains(&charter.name)) {
        return Err(format!(
            "space '{0}' already exists; `quorate space charter {0} --at {1}` prints its charter",
            charter.name, node.client_address
        ));
    }
    let mut roles =
        roles(given, &Vec::from_iter(nodes.iter().map(|it| [&*it.name, &it.client_address])))?;
    let rights_of = |node: &Candidate| inherited.get(&node.name).cloned().unwrap_or_default();
    let has_rights = |(node, role): (_, &Role)| *role != Role::Other || !rights_of(node).is_empty();
    if !nodes.iter().zip(&roles).any(has_rights) {
        roles[0] = Role::Gateway;
    }
    let is_gateway = Vec::from_iter(nodes.iter().zip(&roles).map(has_rights));
    let replicas = choose_replicas(&nodes, &is_gateway, options)?;
    // Mistakes show before any key exists, since only its node's operator can delete that.
    charter.check_terms(replicas.len())?;
    at.nodes.iter().try_for_each(|address| reserve(&only(at, address), charter))?;
    let mut members = Vec::new();
    for (nth, node) in
        nodes.iter().enumerate().filter(|(nth, _)| is_gateway[*nth] || replicas.contains(nth))
    {
        let mut member = node.member(at, &charter.name, replicas.contains(&nth), &members)?;
        member.rights = rights_of(node);
        member.rights.extend(roles[nth].rights(&charter.prefix, &member.name));
        members.push(member);
        charter.timeout_ms = charter.timeout_ms.max(TIMEOUT_ROUND_TRIPS * node.round_trip_ms);
    }
    rights::check_apart(&charter.prefix, &members)?;
    charter.members = by_id(members)?;
    charter.check()
}

/// Returns the role that the options give each member.
fn roles(given: &MemberOptions, members: &[[&str; 2]]) -> Result<Vec<Role>, String> {
    let gateways = select("--gateways", &given.gateways, members)?;
    let writers = select("--writers", &given.writers, members)?;
    let role = |named| match named {
        (_, true) => Role::Writer,
        (true, false) => Role::Gateway,
        (false, false) => Role::Other,
    };
    Ok(gateways.into_iter().zip(writers).map(role).collect())
}

/// Returns whether `wanted` names each member, by either of its names. An address that several
/// members have, each on its own machine, names only the first.
fn select(option: &str, wanted: &[String], members: &[[&str; 2]]) -> Result<Vec<bool>, String> {
    let matches = |word: &String, names: &[&str; 2]| {
        word.eq_ignore_ascii_case("all")
            || members.iter().find(|it| it.contains(&word.trim())) == Some(names)
    };
    if let Some(unknown) =
        wanted.iter().find(|word| !members.iter().any(|names| matches(word, names)))
    {
        let all = Vec::from_iter(members.iter().map(|names| names[0])).join(", ");
        return Err(format!("{option} names '{unknown}', but the choices are: {all}"));
    }
    Ok(members.iter().map(|names| wanted.iter().any(|word| matches(word, names))).collect())
}

/// Prefers nodes that are not gateways, and then spreads the replicas over regions and zones.
fn choose_replicas(
    nodes: &[Candidate],
    is_gateway: &[bool],
    options: &SpaceOptions,
) -> Result<Vec<usize>, String> {
    let wanted = usize::from(options.replicas.unwrap_or(DEFAULT_REPLICAS));
    let allowed = options.regions.as_deref().map(regions::parse).transpose()?.unwrap_or_default();
    let fits = |node: &Candidate| node.holds_data && regions::allows(&allowed, &node.site.0);
    let site = |nth: usize| (&*nodes[nth].site.0, &*nodes[nth].site.1);
    let (gateways, others): (Vec<_>, Vec<_>) =
        (0..nodes.len()).filter(|nth| fits(&nodes[*nth])).partition(|nth| is_gateway[*nth]);
    let mut chosen = Vec::new();
    for spare in [others, gateways] {
        chosen.extend(spread::extend(chosen.clone(), &spare, site).take(wanted - chosen.len()));
    }
    if chosen.len() < wanted {
        return Err(format!(
            "the space needs {wanted} reachable nodes for its replicas, and has {}; add nodes to \
             the cluster, list standalone nodes in --at, or use --members",
            chosen.len()
        ));
    }
    Ok(chosen)
}

/// Returns the nodes of `--at` and the reachable nodes of their clusters, beginning with the first.
fn candidates(at: &At) -> Result<Vec<Candidate>, String> {
    let mut all: Vec<Candidate> = Vec::new();
    for address in &at.nodes {
        let first = node_at(at, address)?;
        let mut survey = Survey::take(&only(at, address));
        survey.nodes.sort_by_key(|surveyed| surveyed.node != first);
        if let Err(silence) = &survey.nodes[0].answer {
            return Err(format!("cannot reach {address}: {}", silence.why));
        }
        for new in survey.nodes.iter().filter_map(|it| Candidate::of(&survey, it, address)) {
            if all.iter().all(|old| old.name != new.name) {
                all.push(new);
            }
        }
    }
    Ok(all)
}

impl Candidate {
    fn of(survey: &Survey, surveyed: &SurveyedNode, entry: &str) -> Option<Self> {
        let (facts, client_address) = (surveyed.facts()?, surveyed.address.clone()?);
        let member = survey.member(surveyed.node);
        let hosted = facts.byzantine.iter().filter(|space| !space.member.is_empty());
        Some(Self {
            name: member.map_or(&client_address, |it| &it.name).clone(),
            host: member.map_or(&client_address, |it| &it.address).rsplit_once(':')?.0.into(),
            site: member.map(|it| (it.region.clone(), it.zone.clone())).unwrap_or_default(),
            holds_data: member.is_none_or(|it| !it.gateway && !it.draining),
            round_trip_ms: facts.farthest_ms(),
            spaces: hosted.map(|space| space.name.clone()).collect(),
            node: surveyed.node,
            entry: entry.into(),
            client_address,
        })
    }

    /// Asks the node for its key , and picks an address that none of `others` has.
    fn member(
        &self,
        at: &At,
        space: &str,
        is_replica: bool,
        others: &[Member],
    ) -> Result<Member, String> {
        let route = Route::find(&only(at, &self.entry), self.node, &self.client_address);
        let reply = route.and_then(|it| it.ask(at, &["BYZANTINE", "KEY", space], REPLY_TIMEOUT));
        let local = text_of(reply).and_then(|reply| parse_member(&reply));
        let local = local.map_err(|why| format!("node {}: {why}", self.name))?;
        let mut addresses = (local.port..=u16::MAX).map(|port| format!("{}:{port}", self.host));
        let address =
            addresses.find(|new| others.iter().all(|it| it.address.as_ref() != Some(new)));
        let (name, address) = (self.name.clone(), address.filter(|_| is_replica));
        Ok(Member { name, key: parse_key(&local.key)?, address, rights: Vec::new() })
    }
}
