//! Damages a sample of every Raft message.

use super::*;
use quorate_base::testing::damaged_copies;

#[test]
fn damaged_messages_never_panic() {
    samples().for_each(|sample| damaged_copies(&sample).take(3_000).for_each(|it| fuzz(&it)));
}

fn samples() -> impl Iterator<Item = Vec<u8>> {
    let mut store = Store::new(4, 1);
    store.push(2, Arc::new(b"five".to_vec()));
    let of_engine = KINDS.map(|(_, kind)| {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to, message.term, message.log_term) = (1, 2, 3, 1);
        (message.index, message.commit, message.commit_term, message.reject_hint) = (4, 5, 6, 7);
        message.context = vec![8].into();
        let question = EngineEntry { data: vec![9].into(), ..EngineEntry::default() };
        match kind {
            MessageType::MsgAppend => message.entries.push(engine_entry(5, 2)),
            MessageType::MsgAppendResponse => message.reject = true,
            MessageType::MsgReadIndex => {
                (message.term, message.entries) = (0, vec![question].into());
            }
            MessageType::MsgReadIndexResp => message.entries.push(question),
            _ => {}
        }
        let mut bytes = encode(&message, 10, &store).unwrap();
        set_pace(&mut bytes, *TICKS_MS.end());
        assert_eq!(decode(1, 2, &bytes).unwrap().message, message);
        bytes
    });
    let (conf, entries) = (Conf::of_voters(&[1, 300]), vec![(3, Arc::new(b"x".to_vec()))]);
    let own = [
        Own::Lost { term: 2, life: 3, forgot_votes: true, last: 4, agreed: (5, 6) },
        Own::Found { term: 1, life: 2, barrier: Some(3), agreed: 4, conf_index: 5, conf },
        Own::Sleep { term: 1, last: 2 },
        Own::NewerLog(NewerLog { term: 4, after: (1, 2), commit: 5, entries }),
    ]
    .map(|message| {
        let bytes = encode_own(&message);
        assert_eq!(decode_own(&bytes), Some(message));
        bytes
    });
    of_engine.into_iter().chain(own)
}
