//! The elements that commands use of a partly loaded hash; see `commands/demand.rs`.

use super::options::{Form, Options};
use crate::command::demand::Probe;
use crate::commands::string::TimeUnit;
use crate::types::hash::{Fields, earliest};
use crate::value::gap::Gap;

/// A read of the fields from `args[from]` on.
pub(super) fn read(it: &Probe<'_>, from: usize) -> Result<(), Gap> {
    it.names(it.args[from..].iter().flat_map(|field| Fields::new(it.coll, 0).names(field)))
}

pub(super) fn counted(it: &Probe<'_>) -> Result<(), Gap> {
    it.length()?;
    let expired = Fields::new(it.coll, it.keyspace.expired_until()).expired_range();
    expired.map_or(Ok(()), |range| it.sparse_range(&range))
}

/// A write to every `step`th field from `args[from]` on, which sets no TTL.
pub(super) fn written(it: &Probe<'_>, from: usize, step: usize) -> Result<(), Gap> {
    edited(it, &it.args[from..], step, earliest(it.coll).is_some())
}

/// The unit accepts the most times, and does not affect the list.
pub(super) fn expire(it: &Probe<'_>) -> Result<(), Gap> {
    with_options(it, Form::Expire(TimeUnit::PXAT))
}

pub(super) fn get_ex(it: &Probe<'_>) -> Result<(), Gap> {
    with_options(it, Form::Get)
}

pub(super) fn set_ex(it: &Probe<'_>) -> Result<(), Gap> {
    with_options(it, Form::Set)
}

fn with_options(it: &Probe<'_>, form: Form) -> Result<(), Gap> {
    Options::parse(form, it.args, 0)
        .map_or(Ok(()), |options| edited(it, options.list, form.width(), true))
}

fn edited(it: &Probe<'_>, list: &[&[u8]], step: usize, changes_ttls: bool) -> Result<(), Gap> {
    let hash = Fields::new(it.coll, 0);
    it.length()?;
    it.names(list.iter().step_by(step).flat_map(|field| hash.names(field)))?;
    if changes_ttls {
        hash.edited_ranges(list.len()).try_for_each(|range| it.sparse_range(&range))?;
    }
    Ok(())
}

pub(super) fn drawn(it: &Probe<'_>) -> Result<(), Gap> {
    counted(it)?;
    let hash = Fields::new(it.coll, it.keyspace.expired_until());
    hash.locate(it.draw(hash.len())?).map(drop)
}
