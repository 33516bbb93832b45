//! Removes the deleted rows from what a replica pulls, because its peer may not have erased them yet (PROTOCOL, D8).

use std::ops::Range;

use oteld_columnar::batch::{Batch, PartHeader, PartRows, WriteRows};
use oteld_query::deletion::select_rows;
use oteld_types::tombstone::{Deletion, Tombstones};

/// Returns the deletion requests in force that cover times of a part, each with these times.
pub(super) fn requests_covering<'a>(
    batch: &'a Batch,
    part: usize,
    tombstones: &'a Tombstones,
) -> Vec<(&'a Deletion, Range<u64>)> {
    let part = &batch.parts()[part];
    let times = part.min_time_unix_nano..part.max_time_unix_nano.saturating_add(1);
    let covering = tombstones.covering(&part.tenant.0, batch.signal(), times);
    let in_force = covering.filter(|(of, _)| of.deletion.is_request() && of.lift.is_none());
    in_force.map(|(of, times)| (&of.deletion, times)).collect()
}

/// Returns a batch of some `parts` without the rows that a deletion request selects. As in a rewritten segment, a part keeps
/// its id unless no row is left. Blocking.
pub(super) fn without_deleted(
    batch: &Batch,
    parts: &[usize],
    tombstones: &Tombstones,
) -> anyhow::Result<Batch> {
    let mut remaining = Vec::new();
    for &part in parts {
        let rows = batch.decode(part)?;
        let is_deleted = select_rows(&requests_covering(batch, part, tombstones), &rows)?;
        let mut rows = WriteRows::from(rows);
        rows.retain(&Vec::from_iter(is_deleted.into_iter().map(|is_deleted| !is_deleted)));
        let PartHeader { request, digest, tenant, shard, epoch, .. } = batch.parts()[part].clone();
        if !rows.is_empty() {
            remaining.push(PartRows { request, digest, tenant, shard, epoch, rows });
        }
    }
    Ok(Batch::encode_cached(batch.signal(), remaining))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{AnyValue, LogRow, RequestId, Rows, Shard, Signal, Stream, StreamId, Tenant};
    use oteld_env::Random;
    use oteld_types::tombstone::{Lift, Tombstone};

    use super::*;

    fn part(shard: u32, lines: &[&str]) -> PartRows {
        let request = RequestId(shard.into());
        let sample = Sample { tenant: Tenant::default(), time_unix_nano: 1..9, request };
        let random = Random::from_seed(shard.into());
        let Rows::Logs(mut rows) = sample.rows(&random, Signal::Logs, lines.len()) else { unreachable!() };
        for (row, line) in rows.iter_mut().zip(lines) {
            row.record.body = AnyValue::from(*line);
            let mut resource = row.stream.resource.as_ref().clone();
            resource.attributes = [("service.name", *line)].into_iter().collect();
            row.stream = Arc::new(Stream {
                resource: resource.into(),
                id: StreamId(line.len() as u128),
                ..Stream::clone(&row.stream)
            });
        }
        PartRows {
            request,
            digest: 7,
            tenant: sample.tenant,
            shard: Shard(shard),
            epoch: 1,
            rows: Rows::Logs(rows),
        }
    }

    #[test]
    fn pulled_batch_has_no_byte_of_deleted_rows() {
        let batch = Batch::encode(Signal::Logs, vec![part(0, &["secret", "kept"]), part(1, &["secret"])]);
        let deletion = Deletion {
            tenant: Tenant::default().0.to_string(),
            signal: Signal::Logs,
            query: r#"{service_name=~".+"} |= "secret""#.to_owned(),
            time_unix_nano: 0..9,
            ..Deletion::default()
        };
        let list = vec![Tombstone { id: 1, deletion, ..Tombstone::default() }];
        let mut tombstones = Tombstones { list, ..Tombstones::default() };
        let has_secret = |batch: &Batch| batch.bytes().windows(6).any(|text| text == b"secret");

        let pulled = without_deleted(&batch, &[0, 1], &tombstones).unwrap();
        assert!(has_secret(&batch) && !has_secret(&pulled));
        let Ok(Rows::Logs(rows)) = batch.decode(0) else { unreachable!() };
        assert_eq!(pulled.decode(0).unwrap(), Rows::Logs(Vec::<LogRow>::from(&rows[1..])));
        let ids = Vec::from_iter(pulled.parts().iter().map(|part| (part.request, part.digest, part.shard)));
        assert_eq!(ids, [(RequestId(0), 7, Shard(0))]);
        assert_eq!(without_deleted(&batch, &[1], &tombstones).unwrap().parts(), []);

        tombstones.list[0].lift = Some(Lift { unix_nano: 1, is_complete: false });
        assert_eq!(without_deleted(&batch, &[0, 1], &tombstones).unwrap().row_count(), 3);
    }
}
