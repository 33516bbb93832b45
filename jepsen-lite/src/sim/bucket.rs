//! Searches the bytes of the simulated object store for rows that are reported as erased (PROTOCOL, S7).

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use oteld_env::disk::SimDisk;
use oteld_env::{Disk, Object, Objects, Random};
use oteld_store::segment::Segment;

use super::world::{DISK_BYTES, World};
use crate::clients::ERASED_WORD;
use crate::history::event::{Breach, Event};
use crate::history::evidence;
use crate::history::recorder::Recorder;

/// Records a violation for each shared object of the cluster, referenced or not, that has a line with the erased word.
pub(super) fn check(world: &World, recorder: &Recorder) -> Result<()> {
    let mut nodes = world.machines.values().filter_map(|machine| machine.node.borrow().clone());
    let cluster = nodes.find_map(|node| node.cluster().cluster).context("no node is running")?;
    for object in world.objects.list(&format!("{cluster}/shared"))? {
        recorder.count(evidence::OBJECTS_SEARCHED);
        if object.name.contains("/logs-") && has_erased_word(world, &object)? {
            let what = format!("object {} has a row whose deletion is reported as erased", object.name);
            let at_us = world.sim.elapsed().as_micros() as u64;
            recorder.record(Event::Breach(Breach { at_us, rule: "S7".to_owned(), what }));
        }
    }
    Ok(())
}

fn has_erased_word(world: &World, object: &Object) -> Result<bool> {
    let mut bytes = vec![0; object.bytes as usize];
    world.objects.read_uncached(object, 0, &mut bytes)?;
    let disk = Arc::new(SimDisk::new(Random::from_seed(0), DISK_BYTES));
    let path = Path::new("/objects/copy");
    disk.create_dir_all(Path::new("/objects"))?;
    disk.open(path, true)?.write_all_at(0, &bytes)?;
    let segment = Segment::open(disk, path)?;
    for page in 0..segment.pages().len() {
        if format!("{:?}", segment.page(page)?).contains(ERASED_WORD) {
            return Ok(true);
        }
    }
    Ok(false)
}
