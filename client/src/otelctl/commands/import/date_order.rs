//! Decides the order of the day, the month and the year in dates such as `01/02/2026`.

use chrono::NaiveDate;
use clap::ValueEnum;

use super::error::LineError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DateOrder {
    Dmy,
    Mdy,
    Ymd,
}

const ORDERS: [DateOrder; 3] = [DateOrder::Dmy, DateOrder::Mdy, DateOrder::Ymd];

/// A date of three numbers that does not start with a year of four digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NumericDate(pub(super) String);

impl NumericDate {
    fn read(&self, order: DateOrder) -> Option<NaiveDate> {
        let [first, second, third] = Vec::from_iter(self.0.split(['-', '/', '.']))[..] else { return None };
        let [year, month, day] = match order {
            DateOrder::Dmy => [third, second, first],
            DateOrder::Mdy => [third, first, second],
            DateOrder::Ymd => [first, second, third],
        };
        let year = match (year.len(), year.parse().ok()?) {
            (4, year) => year,
            (2, year @ 70..) => 1900 + year,
            (2, year) => 2000 + year,
            _ => return None,
        };
        NaiveDate::from_ymd_opt(year, month.parse().ok()?, day.parse().ok()?)
    }

    /// A log has no dates after the `latest` day.
    fn read_past(&self, order: DateOrder, latest: NaiveDate) -> Option<NaiveDate> {
        self.read(order).filter(|date| *date <= latest)
    }

    /// Returns the date in the file's `order`. Without one, all possible readings must agree.
    pub(super) fn resolve(
        &self,
        order: Option<DateOrder>,
        latest: NaiveDate,
    ) -> Result<NaiveDate, LineError> {
        if let Some(order) = order {
            return self.read(order).ok_or(LineError::InvalidTimestamp);
        }
        let mut readings = ORDERS.into_iter().filter_map(|order| self.read_past(order, latest));
        let first = readings.next().ok_or(LineError::InvalidTimestamp)?;
        match readings.find(|other| *other != first) {
            Some(second) => Err(LineError::AmbiguousDate { date: self.0.clone(), first, second }),
            None => Ok(first),
        }
    }
}

/// The orders in which all dates of a file so far are possible.
pub(super) struct PossibleOrders {
    orders: Vec<DateOrder>,
    latest: NaiveDate,
}

impl PossibleOrders {
    pub(super) fn new(latest: NaiveDate) -> Self {
        PossibleOrders { orders: ORDERS.into(), latest }
    }

    /// A date that is impossible in every order is a broken line, and decides nothing.
    pub(super) fn add(&mut self, date: &NumericDate) {
        if ORDERS.into_iter().any(|order| date.read_past(order, self.latest).is_some()) {
            self.orders.retain(|order| date.read_past(*order, self.latest).is_some());
        }
    }

    pub(super) fn is_undecided(&self) -> bool {
        self.orders.len() > 1
    }

    pub(super) fn decided(&self) -> Option<DateOrder> {
        self.orders.first().copied().filter(|_| !self.is_undecided())
    }

    /// Returns whether `date` can start with its year, and every other reading would be older.
    pub(super) fn favours_year_first(&self, date: &NumericDate) -> bool {
        self.orders.iter().max_by_key(|order| date.read(**order)) == Some(&DateOrder::Ymd)
    }
}
