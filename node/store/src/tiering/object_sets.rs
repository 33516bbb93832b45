//! Names and finds the *sets* of objects in which a window is uploaded if its series or streams do not fit into one merge. A
//! shard's rows are then spread over all objects of the set, which other replicas compare and adopt as a whole.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use oteld_env::Object;

use crate::segment::location::Lineage;

/// The position of an object in its set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SetMember {
    /// The name that a single object would have, without its extension.
    pub set: String,
    pub index: usize,
    pub count: usize,
}

impl SetMember {
    /// Returns a name for an attempt to upload the member. `file` must differ between attempts (PROTOCOL, S1).
    pub(super) fn name(&self, file: u64) -> String {
        format!("{}-{}of{}-{file:020}.seg", self.set, self.index, self.count)
    }

    /// Returns `None` unless `name` belongs to a member of a set, or to a purged copy of one.
    fn parse(name: &str) -> Option<Self> {
        let (set, position) = Lineage::of(name).root.rsplit_once('-')?.0.rsplit_once('-')?;
        let (index, count) = position.split_once("of")?;
        Some(SetMember { set: set.to_owned(), index: index.parse().ok()?, count: count.parse().ok()? })
    }
}

/// Divides the listing of a window into single objects and complete sets. An incomplete set is omitted, because it is probably
/// still being uploaded. Of several objects for one member, the latest is taken.
pub(super) fn complete_uploads(listing: Vec<Object>) -> Vec<Vec<Object>> {
    let mut uploads = Vec::new();
    let mut sets = BTreeMap::<(String, usize), BTreeMap<usize, Vec<Object>>>::new();
    for object in listing {
        match SetMember::parse(&object.name) {
            None => uploads.push(vec![object]),
            Some(SetMember { set, index, count }) => {
                sets.entry((set, count)).or_default().entry(index).or_default().push(object);
            }
        }
    }
    let latest = |copies: Vec<Object>| {
        copies.into_iter().max_by_key(|copy| (Reverse(Lineage::of(&copy.name).rows), copy.name.clone()))
    };
    let complete = sets.into_iter().filter(|((_, count), members)| members.len() == *count);
    uploads.extend(complete.map(|(_, members)| Vec::from_iter(members.into_values().filter_map(latest))));
    uploads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_sets_are_offered_with_their_latest_copies() {
        let member = |set: &str, index, file| {
            SetMember { set: format!("c/shared/logs-7/{set}"), index, count: 2 }.name(file)
        };
        let single = "c/shared/logs-7/r-0000000001-00000000000000ff-9.seg".to_owned();
        let purged = Lineage::of(&member("r-1-a-3", 0, 4)).successor(10, 1, false);
        let retried = member("r-1-a-3", 1, 10);
        let others = [member("r-1-a-3", 0, 4), member("r-1-a-3", 1, 5), member("s-1-b-3", 0, 4)];
        let names = others.into_iter().chain([single.clone(), purged.clone(), retried.clone()]);
        let uploads = complete_uploads(names.map(|name| Object { name, bytes: 1 }).collect());
        let names = uploads.into_iter().map(|set| Vec::from_iter(set.into_iter().map(|object| object.name)));
        assert_eq!(Vec::from_iter(names), [vec![single], vec![purged, retried]]);
    }
}
