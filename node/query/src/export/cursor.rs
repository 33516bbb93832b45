//! The position of an export, and its text form.

use std::fmt;
use std::str::FromStr;

use oteld_columnar::model::{Shard, Window};
use serde::{Deserialize, Serialize};

/// The first position that an export has not read. The default is its beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub(super) shard: Shard,
    pub(super) window: Window,
    pub(super) key: u128,
    /// How many trace ids or series are expected to fill a page; 0 if that is unknown. It affects only the cost.
    pub(super) width: u128,
}

impl Default for Cursor {
    fn default() -> Self {
        Cursor::start_of(Shard(0))
    }
}

impl Cursor {
    pub(super) fn start_of(shard: Shard) -> Self {
        Cursor { shard, window: Window(0), key: 0, width: 0 }
    }

    pub(super) fn at_window(self, window: Window) -> Self {
        Cursor { window, key: 0, ..self }
    }

    /// Returns the position after `key` in this window.
    pub(super) fn after(self, key: u128, width: u128) -> Self {
        let cursor = Cursor { width, ..self };
        match key.checked_add(1) {
            Some(key) => Cursor { key, ..cursor },
            None => cursor.at_window(Window(self.window.0 + 1)),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}-{:x}", self.shard.0, self.window.0, self.key, self.width)
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let numbers = text.split('-').map(|number| u128::from_str_radix(number, 16).ok());
            let [shard, window, key, width] = numbers.collect::<Option<Vec<_>>>()?.try_into().ok()?;
            let window = u64::try_from(window).ok().filter(|window| *window < u64::MAX / Window::NANOS)?;
            Some(Cursor { shard: Shard(shard.try_into().ok()?), window: Window(window), key, width })
        };
        parse().ok_or("expected the cursor of a previous page")
    }
}
