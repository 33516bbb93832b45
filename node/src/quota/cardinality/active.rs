//! The set of a tenant's active series or resources, which decides whether a new one is admitted.
//!
//! Below the limit, every member is admitted. Beyond it, members borrow from a reserve, unless one of their labels has a
//! large part of the limit as its number of values. Each metric, service and tenant may borrow only a multiple of what remains
//! free, so it always leaves room for the others (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use foldhash::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use super::distinct::DistinctCount;
use super::labels::{LabelSketch, Member};

/// A member stays active through this many sweeps after it was last renewed.
pub(super) const AGE_MAX: u8 = 4;

/// A tenant's own limit has no reserve if it is below this.
const RESERVED_LIMIT_MIN: u64 = 64;

/// The number of the tenant's account.
const ROOT: usize = 0;
const ACCOUNTS_MAX: usize = 1 << u16::BITS;

/// The low 40 bits of an id. Bytes avoid padding, so that an entry takes 8 bytes. A collision only admits a new member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key([u8; 5]);

impl Key {
    pub(super) fn of(id: u64) -> Self {
        let [a, b, c, d, e, ..] = id.to_le_bytes();
        Key([a, b, c, d, e])
    }

    fn bits(self) -> u64 {
        let [a, b, c, d, e] = self.0;
        u64::from_le_bytes([a, b, c, d, e, 0, 0, 0])
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.bits());
    }
}

/// The limit on a set. All counts are in entries.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub limit: u64,
    /// What may be borrowed beyond the limit.
    pub reserve: u64,
    /// The members per entry, a power of two. It exceeds 1 if the front has memory only for a sample of the members.
    pub weight: u64,
    /// Whether tenants share the limit.
    pub is_shared: bool,
    /// The entries of the other tenants that share the limit.
    pub others: u64,
    /// The entries that only other fronts have.
    pub elsewhere: u64,
}

impl Room {
    /// Returns the room of a tenant with a limit of its own.
    pub(super) fn own(limit: u64) -> Self {
        let reserve = if limit < RESERVED_LIMIT_MIN { 0 } else { limit / 4 };
        Room { limit, reserve, weight: 1, is_shared: false, others: 0, elsewhere: 0 }
    }

    /// Returns the limit in members.
    pub(super) fn members_max(&self) -> u64 {
        self.limit * self.weight
    }

    /// Returns whether the member with `key` gets an entry.
    pub(super) fn tracks(&self, key: Key) -> bool {
        key.bits() & (self.weight - 1) == 0
    }

    /// One new entry in this many opens accounts for its service and metric. Large groups thus get theirs soon, and ids in
    /// the names of services or metrics open few (Estan and Varghese, "sample and hold", 2002).
    fn opening_interval(&self) -> u64 {
        (self.limit.isqrt() / 4).max(1)
    }

    /// Only accounts of this size have their labels counted, which bounds the number of sketches.
    fn sketched_entries_min(&self) -> u64 {
        (self.limit / 128).max(16)
    }

    /// A label explodes if it has this many values in one account.
    fn exploding_values_min(&self) -> u64 {
        (self.members_max() / 16).max(32)
    }
}

/// The extent of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Level {
    #[default]
    Tenant,
    Service,
    /// One metric of a service, or one signal of its resources.
    Metric,
}

impl Level {
    /// An account may borrow this multiple of the free reserve: a half, three quarters or seven eighths of all of it.
    fn share(self) -> u64 {
        match self {
            Level::Metric => 1,
            Level::Service => 3,
            Level::Tenant => 7,
        }
    }
}

/// Why a member is not admitted.
pub(super) struct Refusal {
    /// The account of the member that may not grow.
    pub level: Level,
    /// The label that explodes; `None` if the account has used its share of the reserve.
    pub label: Option<Arc<str>>,
}

#[derive(Default)]
struct Account {
    level: Level,
    /// One of [`Member::groups`].
    group: u64,
    /// The number of the enclosing account, which is lower than this one's.
    parent: usize,
    /// Excludes the entries of enclosed accounts.
    entries: u64,
    /// The net growth beyond the limit, including that of enclosed accounts.
    borrowed: u64,
    labels: Option<Box<LabelSketch>>,
    /// The entries that were added since `labels` was created.
    sketched_entries: u64,
}

struct Entry {
    account: [u8; 2],
    /// The sweeps since the last renewal.
    age: u8,
}

impl Entry {
    fn new(account: usize, age: u8) -> Self {
        Entry { account: (account as u16).to_le_bytes(), age }
    }

    fn account(&self) -> usize {
        u16::from_le_bytes(self.account).into()
    }
}

/// The active members of one tenant. Each entry belongs to the narrowest account that existed when it was added.
pub(super) struct ActiveSet {
    entries: HashMap<Key, Entry>,
    accounts: Vec<Account>,
    /// The number of each group's account.
    numbers: HashMap<u64, usize>,
    /// The keys of the entries, for comparison with other fronts.
    pub distinct: DistinctCount,
}

impl Default for ActiveSet {
    fn default() -> Self {
        let (entries, numbers, distinct) = Default::default();
        ActiveSet { entries, accounts: vec![Account::default()], numbers, distinct }
    }
}

impl ActiveSet {
    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Keeps the member with `key` active. Returns false if it has no entry.
    #[inline]
    pub(super) fn renew(&mut self, key: Key) -> bool {
        self.entries.get_mut(&key).map(|entry| entry.age = 0).is_some()
    }

    /// Counts a member without an entry that was admitted some time ago, and whose labels are not at hand.
    pub(super) fn readmit(&mut self, key: Key, room: &Room) {
        if self.free(room) > 0 {
            self.insert(key, ROOT);
        }
    }

    /// Renews or adds a member, unless it is new and its account may not grow.
    pub(super) fn admit(&mut self, key: Key, member: Member<'_>, room: &Room) -> Result<(), Refusal> {
        if !room.tracks(key) {
            return self.screen(member, room);
        }
        if self.renew(key) {
            return Ok(());
        }
        let groups = member.groups();
        let mut number = self.account_of(groups);
        self.check_labels(number, member, room)?;
        // Other fronts do not affect the shares. Otherwise they could use up the reserve of this one.
        let is_borrowed = room.others + self.len() >= room.limit;
        if is_borrowed {
            self.check_shares(number, room)?;
        }
        // The low bits of the key decide whether it is tracked.
        if (key.bits() >> 16).is_multiple_of(room.opening_interval()) {
            number = self.open_accounts(groups);
        }
        self.insert(key, number);
        if is_borrowed {
            for number in Vec::from_iter(self.lineage(number)) {
                self.accounts[number].borrowed += 1;
            }
        }
        Ok(())
    }

    /// Checks a member that is outside the sample. It may be known, so it is refused only if it has a label that explodes.
    pub(super) fn screen(&mut self, member: Member<'_>, room: &Room) -> Result<(), Refusal> {
        if self.used_in_cluster(room) < room.limit {
            return Ok(());
        }
        self.check_labels(self.account_of(member.groups()), member, room)
    }

    fn used_in_cluster(&self, room: &Room) -> u64 {
        room.others + room.elsewhere + self.len()
    }

    fn free(&self, room: &Room) -> u64 {
        room.limit.saturating_add(room.reserve).saturating_sub(room.others + self.len())
    }

    fn account_of(&self, groups: [u64; 2]) -> usize {
        groups.iter().rev().find_map(|group| self.numbers.get(group).copied()).unwrap_or(ROOT)
    }

    /// Yields the numbers of an account and of those that enclose it, the narrowest first.
    fn lineage(&self, number: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(number), |number| (*number != ROOT).then(|| self.accounts[*number].parent))
    }

    fn check_labels(&mut self, number: usize, member: Member<'_>, room: &Room) -> Result<(), Refusal> {
        let used = self.used_in_cluster(room);
        let account = &mut self.accounts[number];
        // Ordinary ingest does not pay for sketches.
        if used < room.limit / 2 || account.entries < room.sketched_entries_min() {
            return Ok(());
        }
        let label = account.labels.get_or_insert_default().add(member);
        if used >= room.limit && label.values >= room.exploding_values_min() {
            return Err(Refusal { level: account.level, label: Some(label.name.clone()) });
        }
        Ok(())
    }

    fn check_shares(&self, number: usize, room: &Room) -> Result<(), Refusal> {
        let free = self.free(room);
        let mut accounts = self.lineage(number).map(|number| &self.accounts[number]);
        match accounts.find(|account| account.borrowed >= free.saturating_mul(account.level.share())) {
            Some(account) => Err(Refusal { level: account.level, label: None }),
            None => Ok(()),
        }
    }

    /// Opens the missing accounts of `groups`, and returns the number of the narrowest.
    fn open_accounts(&mut self, groups: [u64; 2]) -> usize {
        let mut parent = ROOT;
        for (group, level) in groups.into_iter().zip([Level::Service, Level::Metric]) {
            if self.accounts.len() < ACCOUNTS_MAX && !self.numbers.contains_key(&group) {
                self.numbers.insert(group, self.accounts.len());
                self.accounts.push(Account { level, group, parent, ..Account::default() });
            }
            parent = self.numbers.get(&group).copied().unwrap_or(parent);
        }
        parent
    }

    fn insert(&mut self, key: Key, number: usize) {
        self.entries.insert(key, Entry::new(number, 0));
        self.distinct.add(xxh3_64(&key.0));
        let account = &mut self.accounts[number];
        account.entries += 1;
        account.sketched_entries += u64::from(account.labels.is_some());
    }

    /// Ages the entries, and removes the inactive ones and the small accounts.
    pub(super) fn sweep(&mut self, room: &Room) {
        let mut expired = vec![0_u64; self.accounts.len()];
        self.entries.retain(|_, entry| {
            entry.age += 1;
            expired[entry.account()] += u64::from(entry.age > AGE_MAX);
            entry.age <= AGE_MAX
        });
        self.entries.shrink_to_fit();
        self.repay(expired, room);
        let numbers = self.close_small_accounts(room);
        self.distinct = DistinctCount::default();
        for (key, entry) in &mut self.entries {
            *entry = Entry::new(numbers[entry.account()], entry.age);
            self.distinct.add(xxh3_64(&key.0));
        }
    }

    /// Deducts the `expired` entries of each account. A group whose members are replaced thus borrows only for the overlap.
    fn repay(&mut self, mut expired: Vec<u64>, room: &Room) {
        let is_below_limit = room.others + self.len() < room.limit;
        for (account, expired) in self.accounts.iter_mut().zip(&expired) {
            account.entries -= expired;
            // The values of members that have expired must not add up to an explosion.
            if account.entries < room.sketched_entries_min() || account.sketched_entries > 2 * account.entries
            {
                account.labels = None;
                account.sketched_entries = 0;
            }
        }
        for (number, account) in self.accounts.iter_mut().enumerate().rev() {
            let repaid = expired[number];
            account.borrowed = if is_below_limit { 0 } else { account.borrowed.saturating_sub(repaid) };
            expired[account.parent] += repaid;
        }
    }

    /// Merges each small account into the enclosing one. Returns the new number for each former one.
    fn close_small_accounts(&mut self, room: &Room) -> Vec<usize> {
        let entries_min = room.opening_interval().div_ceil(4);
        let mut is_kept = Vec::from_iter(self.accounts.iter().map(|account| account.entries >= entries_min));
        is_kept[ROOT] = true;
        for (number, account) in self.accounts.iter().enumerate().rev() {
            is_kept[account.parent] |= is_kept[number];
        }
        let mut numbers = Vec::with_capacity(is_kept.len());
        for (account, is_kept) in std::mem::take(&mut self.accounts).into_iter().zip(is_kept) {
            let parent = numbers.get(account.parent).copied().unwrap_or(ROOT);
            if is_kept {
                numbers.push(self.accounts.len());
                self.accounts.push(Account { parent, ..account });
            } else {
                numbers.push(parent);
                self.accounts[parent].entries += account.entries;
            }
        }
        let accounts = self.accounts.iter().enumerate().skip(1);
        self.numbers = accounts.map(|(number, account)| (account.group, number)).collect();
        numbers
    }
}
