//! The arguments of `HELLO`.

use crate::users::rights::Authenticator;
use quorate_data::parse::{integer, is_word};
use quorate_resp::{ErrorReply, Proto, error_reply};

/// The error for a client name that CLIENT LIST could not show.
const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

/// `HELLO [2|3 [AUTH user password] [SETNAME name]]`.
#[derive(Debug, Default)]
pub struct Hello<'a> {
    pub proto: Option<Proto>,
    /// A user and a password.
    pub login: Option<(&'a [u8], &'a [u8])>,
    pub name: Option<&'a [u8]>,
}

impl<'a> Hello<'a> {
    pub fn parse(args: &[&'a [u8]]) -> Result<Self, ErrorReply> {
        let proto = match args.get(1).map(|version| integer(version)) {
            None => None,
            Some(Some(2)) => Some(Proto::Resp2),
            Some(Some(3)) => Some(Proto::Resp3),
            Some(Some(_)) => return Err("NOPROTO unsupported protocol version".into()),
            Some(None) => {
                return Err("ERR Protocol version is not an integer or out of range".into());
            }
        };
        let mut hello = Self { proto, ..Self::default() };
        let mut rest = args.get(2..).unwrap_or_default();
        while let Some((option, more)) = rest.split_first() {
            rest = match more {
                [user, password, more @ ..] if is_word(option, "auth") => {
                    hello.login = Some((*user, *password));
                    more
                }
                [name, more @ ..] if is_word(option, "setname") => {
                    check_name(name)?;
                    hello.name = Some(*name);
                    more
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(error_reply!("ERR Syntax error in HELLO option '{option}'"));
                }
            };
        }
        Ok(hello)
    }

    /// Returns the protocol that it would switch to; none if its login would fail.
    pub(crate) fn next_proto(&self, authenticator: &Authenticator<'_>) -> Option<Proto> {
        let accepts = |(user, password)| authenticator.accepts(user, password);
        self.proto.filter(|_| self.login.is_none_or(accepts))
    }
}

/// Whether every byte is a visible ASCII character.
pub fn is_printable(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

/// The bytes of a client's name, and of its library's name and version. `CLIENT LIST` has those of all clients.
/// At the bound: an error.
const NAME_BYTES_MAX: usize = 1 << 10;

pub fn check_name(name: &[u8]) -> Result<(), ErrorReply> {
    check_length(name)?;
    if is_printable(name) { Ok(()) } else { Err(BAD_NAME.into()) }
}

pub fn check_length(name: &[u8]) -> Result<(), ErrorReply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(error_reply!("ERR The name is longer than {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}
