//! Tests of flushes whose rows have large values.

use std::path::Path;

use oteld_columnar::model::{Rows, Signal};
use oteld_env::Disk;

use crate::dataset::{self, Bodies};

#[tokio::test]
async fn a_large_shard_is_flushed_in_slices_that_store_repeated_text_once() {
    const REQUESTS: usize = 20;
    const ROWS: usize = 20;
    let mut world = dataset::world(1);
    let store = world.open().await;
    // The repetitions are further apart than the window of lz4.
    let prompt = String::from_iter((0..3200).map(|_| format!("{:032x}", world.random.next_u128())));
    for _ in 0..REQUESTS {
        let mut request = dataset::request(&world.random, Signal::Logs, 10 * ROWS, Bodies::Plain);
        request.parts.retain(|(shard, _)| shard.0 == 0);
        let Rows::Logs(rows) = &mut request.parts[0].1 else { unreachable!() };
        rows.truncate(ROWS);
        for row in rows {
            let text = format!("{prompt} {}", world.random.next_u64());
            row.record.attributes.0.push(("prompt".into(), text.into()));
        }
        world.append(&store, &request).await;
    }
    store.flush().await.unwrap();

    let files = world.disk.list(Path::new("/data/segments")).unwrap();
    assert_eq!(files.len(), 2, "40 MB are two slices");
    let stored: usize = files.iter().map(|path| world.disk.read(path).unwrap().len()).sum();
    assert!(stored < REQUESTS * ROWS * prompt.len() / 20, "{stored} bytes");
    world.check(&store.pin());
}
