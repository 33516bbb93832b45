//! An in-memory object store with fault injection, shared by all nodes of a simulation.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Object, Objects, ReadPart};
use crate::Random;

/// An in-memory object store for simulations. Clones share the same objects, which survive node crashes.
#[derive(Clone, Debug)]
pub struct SimObjects(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    random: Random,
    objects: BTreeMap<String, Arc<[u8]>>,
    fails_one_in: u64,
    is_down: bool,
    struck: u64,
}

/// Simulated outcome of one object store request.
enum Outcome {
    Works,
    /// The request fails without any effect.
    Fails,
    /// The request takes effect, but the caller gets an error.
    LosesResponse,
}

impl SimObjects {
    pub fn new(random: Random) -> Self {
        let (objects, fails_one_in, is_down, struck) = Default::default();
        SimObjects(Arc::new(Mutex::new(Inner { random, objects, fails_one_in, is_down, struck })))
    }

    /// Makes requests fail with probability `1 / calls`; 0 disables this. Half of the failed requests still
    /// take effect.
    pub fn fail_one_in(&self, calls: u64) {
        self.0.lock().fails_one_in = calls;
    }

    /// Starts or ends a simulated outage, during which every request fails.
    pub fn set_unreachable(&self, is_down: bool) {
        self.0.lock().is_down = is_down;
    }

    /// Corrupts the object `name` by flipping the bit at index `place`, modulo the object's length in bits.
    pub fn flip_bit(&self, name: &str, place: u64) {
        let mut inner = self.0.lock();
        let object = inner.objects.get_mut(name).expect("the object exists");
        let mut bytes = object.to_vec();
        let place = (place % (bytes.len() as u64 * 8)) as usize;
        bytes[place / 8] ^= 1 << (place % 8);
        *object = bytes.into();
    }

    /// Returns the number of injected request failures so far.
    pub fn triggered(&self) -> u64 {
        self.0.lock().struck
    }

    /// Names of all objects.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().objects.keys().cloned().collect()
    }

    fn call<T>(&self, work: impl FnOnce(&mut BTreeMap<String, Arc<[u8]>>) -> io::Result<T>) -> io::Result<T> {
        let mut inner = self.0.lock();
        let fate = match (inner.is_down, inner.fails_one_in) {
            (true, _) => Outcome::Fails,
            (false, 0) => Outcome::Works,
            (false, one_in) => match inner.random.in_range(0..2 * one_in) {
                0 => Outcome::Fails,
                1 => Outcome::LosesResponse,
                _ => Outcome::Works,
            },
        };
        inner.struck += u64::from(!matches!(fate, Outcome::Works));
        let failed = || Err(io::Error::other("the object store is unreachable"));
        match fate {
            Outcome::Works => work(&mut inner.objects),
            Outcome::Fails => failed(),
            Outcome::LosesResponse => work(&mut inner.objects).and_then(|_| failed()),
        }
    }
}

impl Objects for SimObjects {
    fn url(&self) -> &str {
        "simulated"
    }

    fn put(&self, object: &Object, read: &mut ReadPart<'_>) -> io::Result<()> {
        let mut bytes = vec![0; object.bytes as usize];
        read(0, &mut bytes)?;
        self.call(|objects| {
            let before = objects.insert(object.name.clone(), bytes.into());
            assert!(before.is_none(), "{} is written twice", object.name);
            Ok(())
        })
    }

    fn read_exact_at(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.call(|objects| {
            let bytes = objects.get(&object.name).ok_or(io::ErrorKind::NotFound)?;
            let bytes = bytes.get(offset as usize..).and_then(|rest| rest.get(..into.len()));
            into.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.call(|objects| {
            objects.remove(name);
            Ok(())
        })
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Object>> {
        let folder = format!("{folder}/");
        let object =
            |(name, bytes): (&String, &Arc<[u8]>)| Object { name: name.clone(), bytes: bytes.len() as u64 };
        self.call(|objects| {
            Ok(objects.iter().filter(|(name, _)| name.starts_with(&folder)).map(object).collect())
        })
    }
}
