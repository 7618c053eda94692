//! The settings of a cluster that forms by itself: `members` and the shared secret.

use super::given::Values;
use super::password::read_line;
use quorate_client::address::{self, Address, LOOPBACK};
use quorate_client::environment;
use ring::hmac;

/// An eavesdropper could guess a shorter secret offline.
const SECRET_BYTES_MIN: usize = 16;

/// The description of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Description {
    /// Peer addresses, sorted. The first one founds the cluster.
    pub(crate) members: Vec<String>,
    pub(crate) key: hmac::Key,
}

impl Description {
    /// A member without a port gets `peer_port`.
    pub(super) fn read(
        values: &Values,
        peer_port: impl Fn() -> Result<u16, String>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        let secret = match (values.text("cluster.secret"), values.text("cluster.secret_file")) {
            (Some(_), Some(_)) => {
                return Err("the cluster secret and its file are both set; give one of them".into());
            }
            (None, Some(file)) => {
                Some(read_line(&environment::path(file.into())?, "cluster secret", warnings)?)
            }
            (secret, None) => secret,
        };
        let (list, secret) = match (values.text("cluster.members"), secret) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err("a cluster secret needs --members HOST,HOST,HOST".into()),
            (Some(list), Some(secret)) if secret.len() >= SECRET_BYTES_MIN => (list, secret),
            (Some(_), _) => {
                return Err(format!(
                    "--members needs a shared secret of at least {SECRET_BYTES_MIN} characters, such as \
                     the output of `openssl rand -hex 16`: give --cluster-secret-file FILE or \
                     QUORATE_CLUSTER_SECRET"
                ));
            }
        };
        let mut members = Vec::new();
        for text in address::list(&list) {
            let address =
                Address::parse(text).map_err(|why| format!("invalid member '{text}': {why}"))?;
            let member = address.or(LOOPBACK, peer_port()?).to_lowercase();
            if members.contains(&member) {
                return Err(format!("--members lists {member} twice"));
            }
            members.push(member);
        }
        if members.is_empty() {
            return Err("--members lists no node".into());
        }
        members.sort_unstable();
        Ok(Some(Self { members, key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()) }))
    }

    /// Returns the default name of a member: the first label of its host, if that identifies it.
    pub(crate) fn name_of(&self, member: &str) -> String {
        let label = |member: &str| member.split(['.', ':']).next().unwrap_or_default().to_owned();
        let is_unique = self.members.iter().filter(|it| label(it) == label(member)).count() == 1;
        if is_unique && member.starts_with(char::is_alphabetic) {
            label(member)
        } else {
            member.into()
        }
    }
}
