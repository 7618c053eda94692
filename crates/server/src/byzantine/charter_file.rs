//! A charter as the TOML file that operators edit and exchange. Comments and the order of members
//! and rights do not affect its fingerprint.

use quorate_base::hex::{hex, unhex};
use quorate_base::units::{duration_ms, size};
use quorate_byzantine::origin::Origin;
use quorate_byzantine::{Access, Charter, Member, MemberId, Profile, PublicKey};
use quorate_client::address::Address;
use quorate_client::text_file::{self, Content};
use quorate_cluster::reserved::check_name;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// The length of a charter or receipt file.
/// At the bound: an error.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct CharterTable {
    name: String,
    id: String,
    #[serde(deserialize_with = "number")]
    version: u32,
    #[serde(deserialize_with = "number")]
    rules: u32,
    prefix: String,
    timeout: toml::Value,
    #[serde(alias = "max_size")]
    max_size: toml::Value,
    resumes: Option<OriginTable>,
    #[serde(default)]
    replica: Vec<MemberTable>,
    #[serde(default)]
    gateway: Vec<MemberTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OriginTable {
    id: String,
    sha256: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct MemberTables {
    replica: Vec<MemberTable>,
    gateway: Vec<MemberTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberTable {
    name: String,
    key: String,
    address: Option<String>,
    read: Option<Prefixes>,
    append: Option<Prefixes>,
    write: Option<Prefixes>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of key prefixes, such as [\"ledger:\"]")]
enum Prefixes {
    One(String),
    Many(Vec<String>),
}

/// A number may have quotes, as in the other TOML files.
fn number<'de, D: serde::Deserializer<'de>>(source: D) -> Result<u32, D::Error> {
    let number = scalar(&toml::Value::deserialize(source)?).trim().parse();
    number.map_err(|_| serde::de::Error::custom("expected a whole number"))
}

fn scalar(value: &toml::Value) -> String {
    value.as_integer().map_or(value.as_str().unwrap_or_default().into(), |it| it.to_string())
}

/// Reads a text file, or standard input for `-`.
pub fn read_text(path: &Path) -> Result<String, String> {
    let text = text_file::read_or_stdin(path, FILE_BYTES_MAX, Content::Text);
    let path = path.display();
    let text = text.map_err(|error| format!("cannot read {path}: {error}"))?;
    // Pasted members may bring their own byte order marks and line endings.
    let text = text.replace('\u{feff}', "").replace('\r', "\n");
    if text.trim().is_empty() { Err(format!("{path} is empty")) } else { Ok(text) }
}

/// Reads and validates a charter.
pub fn read(path: &Path) -> Result<Charter, String> {
    parse(&read_text(path)?)
        .map_err(|why| format!("{} is not a valid charter: {why}", path.display()))
}

/// Parses and validates a charter.
pub fn parse(text: &str) -> Result<Charter, String> {
    let file: CharterTable = toml::from_str(text).map_err(|it| it.to_string().trim().to_owned())?;
    check_name(&file.name)?;
    let bytes_max = size(&scalar(&file.max_size)).filter(|bytes| i64::try_from(*bytes).is_ok());
    let origin = file
        .resumes
        .map(|it| Some(Origin { space: bytes32(&it.id)?, sha256: bytes32(&it.sha256)? }));
    let charter = Charter {
        origin: origin
            .map(|it| it.ok_or("resumes.id and resumes.sha256 must have 64 hexadecimal digits"))
            .transpose()?,
        space: bytes32(&file.id).ok_or("the id must have 64 hexadecimal digits")?,
        name: file.name,
        version: file.version.into(),
        rules: file.rules.into(),
        profile: Profile::Production,
        prefix: file.prefix.into_bytes(),
        timeout_ms: duration_ms(&scalar(&file.timeout), None)
            .map_err(|_| "the timeout must be a duration with a unit, such as \"500ms\"")?,
        bytes_max: bytes_max.ok_or("max-size must be a size, such as \"256mb\"")?,
        members: by_id(members(MemberTables { replica: file.replica, gateway: file.gateway })?)?,
    };
    charter.check().map(|()| charter)
}

/// Parses the output of `quorate space key`.
pub fn parse_members(text: &str) -> Result<Vec<Member>, String> {
    members(toml::from_str(text).map_err(|error| error.to_string().trim().to_owned())?)
}

fn members(tables: MemberTables) -> Result<Vec<Member>, String> {
    let replicas = tables.replica.into_iter().map(|table| member(table, true));
    replicas.chain(tables.gateway.into_iter().map(|table| member(table, false))).collect()
}

fn member(table: MemberTable, is_replica: bool) -> Result<Member, String> {
    let MemberTable { name, key, address, read, append, write } = table;
    let key = parse_key(&key).map_err(|why| format!("member '{name}': {why}"))?;
    let address = match (is_replica, address) {
        (true, address) => Some(
            parse_address(&address.unwrap_or_default())
                .map_err(|why| format!("replica '{name}': {why}"))?,
        ),
        (false, Some(_)) => {
            return Err(format!("gateway '{name}' has an address, which only replicas have"));
        }
        (false, None) => None,
    };
    let mut rights = Vec::new();
    for (access, prefixes) in Access::ALL.into_iter().zip([read, append, write]) {
        match prefixes {
            Some(Prefixes::One(prefix)) => rights.push((access, prefix.into_bytes())),
            Some(Prefixes::Many(all)) => {
                rights.extend(all.into_iter().map(|it| (access, it.into_bytes())));
            }
            None => {}
        }
    }
    Ok(Member { name, key, address, rights })
}

/// Parses a public key.
pub fn parse_key(text: &str) -> Result<PublicKey, &'static str> {
    bytes32(text).map(PublicKey).ok_or("a key has 64 hexadecimal digits")
}

/// Parses the address of a replica.
pub fn parse_address(text: &str) -> Result<String, &'static str> {
    match Address::parse(text) {
        Ok(Address { host: Some(host), port: Some(port @ 1..), .. })
            if !["0.0.0.0", "[::]"].contains(&&*host) =>
        {
            Ok(format!("{host}:{port}"))
        }
        _ => Err("the address must be a HOST:PORT that the other members can reach"),
    }
}

/// Derives each member's id from its key, so that operators need not assign any.
pub fn by_id(members: Vec<Member>) -> Result<BTreeMap<MemberId, Member>, String> {
    let mut all = BTreeMap::new();
    for mut member in members {
        member.rights.sort_unstable();
        member.rights.dedup();
        let (name, [a, b, c, d, ..]) = (member.name.clone(), member.key.0);
        if let Some(other) = all.insert(MemberId::from_be_bytes([a, b, c, d]), member) {
            return Err(format!(
                "the keys of '{}' and '{name}' are equal or begin alike; list each node once, and \
                 put a replica's rights under its [[replica]]",
                other.name
            ));
        }
    }
    Ok(all)
}

/// Formats a charter.
pub fn format(charter: &Charter) -> String {
    let Charter { version, rules, timeout_ms, bytes_max, .. } = charter;
    let size = if bytes_max % (1 << 20) == 0 {
        format!("{}mb", bytes_max >> 20)
    } else {
        bytes_max.to_string()
    };
    let origin = charter.origin.map_or(String::new(), |it| {
        format!("resumes.id = \"{}\"\nresumes.sha256 = \"{}\"\n", hex(&it.space), hex(&it.sha256))
    });
    let mut members = Vec::from_iter(charter.members.values());
    members.sort_by_key(|member| (!member.is_replica(), &member.name));
    format!(
        "# The charter of a byzantine space. To change it later, raise the version by 1.\n\
         # Rights are lists of key prefixes: read = [...], append = [...], write = [...].\n\
         name = {}\nid = \"{}\"\nversion = {version}\nrules = {rules}\nprefix = {}\n\
         timeout = \"{timeout_ms}ms\"\nmax-size = \"{size}\"\n{origin}\n{}",
        quoted(charter.name.as_bytes()),
        hex(&charter.space),
        quoted(&charter.prefix),
        Vec::from_iter(members.into_iter().map(format_member)).join("\n")
    )
}

/// Formats a member's section.
pub fn format_member(member: &Member) -> String {
    let role = if member.is_replica() { "replica" } else { "gateway" };
    let mut text = format!(
        "[[{role}]]\nname = {}\nkey = \"{}\"\n",
        quoted(member.name.as_bytes()),
        hex(&member.key.0)
    );
    text.extend(member.address.iter().map(|it| format!("address = {}\n", quoted(it.as_bytes()))));
    for rights in member.rights.chunk_by(|a, b| a.0 == b.0) {
        let prefixes = Vec::from_iter(rights.iter().map(|(_, prefix)| quoted(prefix)));
        text += &format!("{} = [{}]\n", rights[0].0.name(), prefixes.join(", "));
    }
    text
}

/// Escapes all but printable ASCII, so that the operators who review a charter see every character.
pub fn quoted(text: &[u8]) -> String {
    let escape = |char: char| match char {
        '"' | '\\' => format!("\\{char}"),
        ' '..='~' => char.into(),
        ..='\u{ffff}' => format!("\\u{:04x}", u32::from(char)),
        _ => format!("\\U{:08x}", u32::from(char)),
    };
    format!("\"{}\"", String::from_iter(String::from_utf8_lossy(text).chars().map(escape)))
}

fn bytes32(text: &str) -> Option<[u8; 32]> {
    unhex(text.trim())?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> String {
        let key = |n: u8| hex(&[n; 32]);
        let replica =
            |n| format!("[[replica]]\nname = 'r{n}'\nkey = '{}'\naddress = 'h:{n}'\n", key(n));
        format!(
            "name = 'l'\nid = '{}'\nversion = 1\nrules = 1\nprefix = 'l:'\ntimeout = '1s'\n\
             max-size = 2000000\n{}[[gateway]]\nname = 'Zürich \"1\"'\nkey = '{}'\n\
             write = [\"l:\\n\", 'l:🦀']\nread = 'l:'\n",
            key(0),
            String::from_iter((1..=4).map(replica)),
            key(9)
        )
    }

    #[test]
    fn a_formatted_charter_is_ascii_and_parses_to_itself() {
        let charter = parse(&text()).unwrap();
        assert!(format(&charter).is_ascii());
        assert_eq!(parse(&format(&charter)), Ok(charter));
    }

    #[test]
    fn mistakes_are_named() {
        for (old, new, expected) in [
            ("write", "wirte", "unknown field `wirte`"),
            ("read = 'l:'", "read = true", "list of key prefixes"),
            ("read = 'l:'", "read = 'x'", "does not begin with the space's prefix"),
            ("'h:2'", "'h'", "replica 'r2': the address"),
            ("'h:2'", "'h:1'", "address of another"),
            ("'r2'", "'r1'", "listed twice"),
            ("09", "01", "list each node once"),
            ("'1s'", "500", "with a unit"),
            ("'l'", "'../l'", "name has up to"),
            ("rules = 1", "rules = 3", "supports rules = 1"),
        ] {
            let error = parse(&text().replace(old, new)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
