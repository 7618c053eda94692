//! `RESTORE` rejects a payload, or stores a value that can be used and replicated.

#![no_main]

use quorate_data::testing::Harness;

static CHECKSUM: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_REDIS);

const USES: &str = "DUMP k,XINFO STREAM k FULL,XADD k * f v,XREADGROUP GROUP g1 c1 STREAMS k >,\
    XAUTOCLAIM k g1 c2 0 0,XTRIM k MAXLEN 1,LRANGE k 0 -1,LPUSH k a,ZRANGE k 0 -1,ZPOPMIN k,\
    HGETALL k,HSET k f v,SMEMBERS k,SPOP k,PFCOUNT k,DUMP k";

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut payload = [data, &[12, 0]].concat();
    payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
    let _ = quorate_data::rdb::split_payload(b"k", &payload);
    let mut harness = Harness::with_replica(1);
    if harness.run_args(&[b"RESTORE", b"k", b"0", &payload]) == b"+OK\r\n" {
        USES.split(',').for_each(|line| drop(harness.run(line)));
    }
    harness.check_replica();
});
