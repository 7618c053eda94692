//! A temporary database in memory, for evaluating commands outside a node. Its keys never expire.

use crate::command::{Ctx, Spec};
use crate::commands::all;
use crate::commands::in_database;
use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::place::{SpaceMap, SpaceShards};
use crate::settings::Settings;
use crate::table::NoTable;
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
        db.insert(Box::new(Keyspace::scratch(0, 0, Box::new(NoTable))));
        db.pin(Some(0));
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
        let (mut names, mut out) = (Vec::new(), Vec::new());
        let (spec, args) = in_database::within(spec, args, 0, |_| 0, &mut names);
        self.run(spec, &args, Proto::Resp2, &mut out);
        Value::parse(&out).unwrap_or_else(|error| Value::Error(format!("ERR {error}")))
    }

    /// Executes a command whose keys have their internal names, and appends its reply to `out`.
    pub fn run(&mut self, spec: &Spec, args: &[&[u8]], proto: Proto, out: &mut Vec<u8>) {
        self.index += 1;
        self.db.shard(0).begin_batch(self.index, 0);
        let start = out.len();
        let result = (spec.run)(
            &mut Ctx {
                db: &mut self.db,
                prng: &mut Prng::new(0),
                reply: Reply::new(out, proto),
                settings: &Settings::default(),
                now: 0,
                in_transaction: true,
                retried: false,
                blocked: None,
            },
            args,
        );
        self.db.shard(0).take_batch();
        if let Err(error) = result {
            out.truncate(start);
            Reply::new(out, proto).error(error.to_string().as_bytes());
        }
    }
}
