//! A temporary database in memory, for evaluating commands outside a node. Its keys never expire.

use crate::command::Ctx;
use crate::commands::all;
use crate::commands::in_database;
use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::place::{SpaceMap, SpaceShards};
use crate::settings::Settings;
use crate::table::{Checkpoint, Table, TableError, Visit};
use quorate_base::Prng;
use quorate_resp::{Proto, Reply, Value};

/// One shard without a log or a disk.
pub struct Scratch {
    db: Db,
    index: u64,
}

impl Default for Scratch {
    fn default() -> Self {
        let mut db = Db::new(SpaceMap::new(vec![SpaceShards::equal(0, "", 0, 1)], 0));
        db.insert(Box::new(Keyspace::new(0, 0, Box::new(EmptyTable))));
        Self { db, index: 0 }
    }
}

impl Scratch {
    /// Executes a data command that names no other database, and returns its RESP2 reply.
    pub fn execute(&mut self, args: &[&[u8]]) -> Value {
        let name = args.first().copied().unwrap_or_default();
        let spec = all().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name));
        let Some(spec) = spec.filter(|spec| spec.accepts(args.len())) else {
            return Value::Error("ERR unknown command or wrong number of arguments".into());
        };
        self.index += 1;
        self.db.shard(0).begin_batch(self.index, 0);
        let (mut names, mut out) = (Vec::new(), Vec::new());
        let (spec, args) = in_database::within(spec, args, 0, |_| 0, &mut names);
        let result = (spec.run)(
            &mut Ctx {
                db: &mut self.db,
                prng: &mut Prng::new(0),
                reply: Reply::new(&mut out, Proto::Resp2),
                settings: &Settings::default(),
                now: 0,
                in_transaction: true,
                retried: false,
                blocked: None,
            },
            &args,
        );
        self.db.shard(0).take_batch();
        match result {
            Ok(()) => {
                Value::parse(&out).unwrap_or_else(|error| Value::Error(format!("ERR {error}")))
            }
            Err(error) => Value::Error(error.to_string()),
        }
    }
}

struct EmptyTable;

impl Table for EmptyTable {
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: Option<&[u8]>, _: &mut Visit<'_>) -> Result<(), TableError> {
        Ok(())
    }

    fn mark(&self) -> Checkpoint {
        Checkpoint::default()
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(Self)
    }
}
