//! The operands of an intersection or a difference, which may be too large to load.
//!
//! Such a command takes its *driver*, the smallest or the first operand, a page at a time. It then works on
//! stand-ins of all operands, which have their true lengths, but only the members of that page.

use crate::keyspace::new_coll;
use crate::settings::Settings;
use crate::types::zset;
use crate::value::entry::{Coll, Entry, Kind};
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::partial::Rest;
use crate::value::range::Range;
use crate::value::sorted::Sub;
use crate::{Db, Error};
use quorate_base::budget::SMALL_BYTES;
use std::borrow::Cow;

/// Members of a result, each with what else the command has computed.
pub(super) type Found<'a, T> = Vec<(Cow<'a, [u8]>, T)>;

/// Computes a result from operands, of which absent ones are `None`.
pub(super) type Compute<'c, T> = dyn for<'a> Fn(&[Option<&'a Coll>]) -> Vec<(&'a [u8], T)> + 'c;

/// What is computed from several sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Inter,
    Diff,
}

/// The keys of a command, which have been looked up.
pub(super) struct Operands<'a> {
    db: &'a Db,
    colls: Vec<Option<&'a Coll>>,
    /// `None` if the demand has loaded all that the command uses.
    driver: Option<&'a Coll>,
}

/// Whether one of `count` operands stays on disk, since together they might not fit.
pub(super) fn is_paged(coll: &Coll, count: usize, settings: &Settings) -> bool {
    coll.bytes_of(coll.len()).saturating_mul(count) / 3 >= settings.paged_bytes.start
}

impl<'a> Operands<'a> {
    pub(super) fn new(db: &'a Db, keys: &[&[u8]], operation: Operation) -> Self {
        let colls = Vec::from_iter(keys.iter().map(|key| db.loaded(key).and_then(Entry::coll)));
        let members = |coll: &Option<&Coll>| coll.map_or(0, |it| it.members().unwrap_or(0));
        let driver = match operation {
            _ if colls.iter().flatten().all(|it| it.rest.is_none()) => None,
            Operation::Union => None,
            Operation::Inter => colls.iter().copied().min_by_key(members).flatten(),
            Operation::Diff => colls[0],
        };
        let driver = driver.filter(|it| members(&Some(it)) > BRIEF_ELEMENTS);
        Self { db, colls, driver }
    }

    pub(super) fn colls(&self) -> &[Option<&'a Coll>] {
        &self.colls
    }

    /// Returns the result, in the order of the driver.
    pub(super) fn collect<T>(
        &self,
        settings: &Settings,
        compute: &Compute<'_, T>,
    ) -> Result<Found<'a, T>, Error> {
        let Some(driver) = self.driver else {
            return Ok(compute(&self.colls).into_iter().map(|it| (it.0.into(), it.1)).collect());
        };
        let (mut found, mut uncharged) = (Found::new(), 0);
        self.each_page(driver, &mut |page| {
            for (member, rest) in compute(page) {
                uncharged += member.len() + 2 * size_of::<(Cow<'_, [u8]>, T)>();
                found.push((member.to_vec().into(), rest));
            }
            if uncharged > SMALL_BYTES {
                settings.memory.charge(std::mem::take(&mut uncharged))?;
            }
            Ok(true)
        })?;
        Ok(found)
    }

    /// Counts the result, up to `limit`.
    pub(super) fn count<T>(&self, limit: usize, compute: &Compute<'_, T>) -> Result<usize, Error> {
        let Some(driver) = self.driver else { return Ok(compute(&self.colls).len()) };
        let mut count = 0;
        self.each_page(driver, &mut |page| {
            count += compute(page).len();
            Ok(count < limit)
        })?;
        Ok(count.min(limit))
    }

    fn each_page(&self, driver: &Coll, visit: &mut VisitPage<'_>) -> Result<(), Error> {
        let prefix: &[u8] = if driver.kind == Kind::Zset { &[zset::MEMBER] } else { b"" };
        let mut left = Range::prefixed(prefix);
        while !left.is_empty() {
            let page = self.db.keyspace_of(&driver.key).read_page(driver, &mut left)?;
            let stand_in = |coll: &Coll| {
                let name = |(sub, _): (&[u8], _)| match coll.kind {
                    Kind::Zset => zset::member_sub(&sub[prefix.len()..]),
                    _ => Sub::from_slice(&sub[prefix.len()..]),
                };
                let mut part = new_coll(b"", coll.kind);
                part.rest = Some(Box::new(Rest { len: Some(coll.len()), ..Rest::default() }));
                part.elements = match coll.key == driver.key {
                    true => page.clone(),
                    false => self
                        .db
                        .keyspace_of(&coll.key)
                        .read_named(coll, page.iter().map(name).collect())?,
                };
                Ok(part)
            };
            let parts = self.colls.iter().map(|coll| coll.map(stand_in).transpose());
            let parts: Vec<_> = parts.collect::<Result<_, Error>>()?;
            if !visit(&Vec::from_iter(parts.iter().map(Option::as_deref)))? {
                break;
            }
        }
        Ok(())
    }
}

type VisitPage<'v> = dyn FnMut(&[Option<&Coll>]) -> Result<bool, Error> + 'v;
