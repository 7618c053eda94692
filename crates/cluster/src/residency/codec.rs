//! Encoding of residency rules and their changes.
//!
//! ```text
//! rule     stage u8 │ isolated u8 │ round │ since │ fence texts │ not wiped texts │ count │ count × node
//! options  strict + 1, or 0 for unchanged │ releases u8
//! change   1 CONFIRM node │ stage u8 │ round      2 RELEASE AND DROP name
//! ```

use super::{NewResidency, ResidencyChange, Rule, Stage};
use crate::layout::{put_texts, text, texts};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::wire_tags;

impl Stage {
    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let all = [Self::Moving, Self::Purging, Self::Wiping, Self::Enforced];
        all.get(usize::from(reader.u8()?)).copied()
    }
}

impl Rule {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.stage as u8, u8::from(self.is_isolated)];
        put_varint(&mut out, self.round);
        put_varint(&mut out, self.since_ms);
        put_texts(&mut out, &self.fence);
        put_texts(&mut out, &Vec::from_iter(self.not_wiped.clone()));
        put_varint(&mut out, self.confirmed.len() as u64);
        self.confirmed.iter().for_each(|node| put_varint(&mut out, *node));
        out
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            stage: Stage::decode(reader)?,
            is_isolated: reader.u8()? != 0,
            round: reader.varint()?,
            since_ms: reader.varint()?,
            fence: texts(reader)?,
            not_wiped: texts(reader)?.into_iter().collect(),
            confirmed: (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<_>>()?,
        })
    }
}

impl NewResidency {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.is_strict.map_or(0, |it| u8::from(it) + 1), u8::from(self.releases)]);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let is_strict = reader.u8()?.checked_sub(1).map(|it| it != 0);
        Some(Self { is_strict, releases: reader.u8()? != 0 })
    }
}

wire_tags! {
    /// The kind of an encoded [`ResidencyChange`].
    enum Tag {
        Confirm = 1,
        ReleaseAndDrop = 2,
    }
}

impl ResidencyChange {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Confirm { node, stage, round } => {
                Tag::Confirm.put(out);
                put_varint(out, *node);
                out.push(*stage as u8);
                put_varint(out, *round);
            }
            Self::ReleaseAndDrop(name) => {
                Tag::ReleaseAndDrop.put(out);
                put_bytes(out, name.as_bytes());
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match Tag::read(reader)? {
            Tag::Confirm => Self::Confirm {
                node: reader.varint()?,
                stage: Stage::decode(reader)?,
                round: reader.varint()?,
            },
            Tag::ReleaseAndDrop => Self::ReleaseAndDrop(text(reader)?),
        })
    }
}
