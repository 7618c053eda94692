//! Buffers client input until all ready sockets have been read.
//!
//! A system call leaves the processor's caches and predictors cold for whatever runs next. So the
//! commands of clients that do not pipeline execute together, after the reads, as if they were one
//! pipeline.

use quorate_node::ConnId;

/// Size of a batched input; a longer one is not worth copying.
/// At the bound: it executes immediately, after the batch.
const INPUT_BYTES_MAX: usize = 1 << 10;

/// Inputs per batch.
/// At the bound: the batch executes immediately.
const GATHERED_MAX: usize = 64;

/// Inputs in the order in which they were read.
#[derive(Default)]
pub(crate) struct InputBatch {
    bytes: Vec<u8>,
    /// Each input's connection and end offset.
    ends: Vec<(ConnId, usize)>,
}

impl InputBatch {
    /// Appends `input`. Returns false if the caller must execute it immediately instead.
    pub(crate) fn push(&mut self, conn: ConnId, input: &[u8]) -> bool {
        let fits = input.len() <= INPUT_BYTES_MAX && self.ends.len() < GATHERED_MAX;
        if fits {
            self.bytes.extend_from_slice(input);
            self.ends.push((conn, self.bytes.len()));
        }
        fits
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnId, &[u8])> {
        let mut start = 0;
        self.ends
            .iter()
            .map(move |&(conn, end)| (conn, &self.bytes[std::mem::replace(&mut start, end)..end]))
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_inputs_come_back_in_order_and_the_others_are_left_to_the_caller() {
        let mut gathered = InputBatch::default();
        assert!(gathered.push(ConnId(2), b"GET a\r\n") && gathered.push(ConnId(1), b"GE"));
        assert!(!gathered.push(ConnId(1), &[0; INPUT_BYTES_MAX + 1]));
        assert!(gathered.push(ConnId(2), b"x"));
        let expected: [(ConnId, &[u8]); 3] =
            [(ConnId(2), b"GET a\r\n"), (ConnId(1), b"GE"), (ConnId(2), b"x")];
        assert_eq!(gathered.iter().collect::<Vec<_>>(), expected);

        gathered.clear();
        assert!((0..GATHERED_MAX).all(|_| gathered.push(ConnId(3), b"y")));
        assert!(!gathered.push(ConnId(3), b"z"));
        assert!(gathered.iter().eq([(ConnId(3), &b"y"[..]); GATHERED_MAX]));
    }
}
