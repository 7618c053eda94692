//! The command that stands for `HELLO` in a forwarded transaction, so that later replies use the new
//! protocol. It is a `PING`.

use crate::participant::definitions::PLACEHOLDER;
use quorate_protocol::request::Args;
use quorate_resp::Proto;

pub fn to(proto: Proto) -> [&'static [u8]; 2] {
    [PLACEHOLDER, if proto == Proto::Resp3 { b"\0hello 3" } else { b"\0hello 2" }]
}

#[inline]
pub fn of(args: &Args) -> Option<Proto> {
    let is_it = |proto: &Proto| args.first() == PLACEHOLDER && args.slices()[..] == to(*proto);
    [Proto::Resp2, Proto::Resp3].into_iter().find(is_it)
}
