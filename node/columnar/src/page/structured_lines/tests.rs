//! Structured lines must come back byte for byte, whichever way a page stores them.

use proptest::prelude::*;

use super::super::field_table_tests::{check_batch, encode, open, rows_of};
use super::super::{BodyFormat, ColumnBatch};
use crate::column::{FormatError, Scalar, Selection};
use crate::model::{LogRecord, LogRow};

/// A page that version 0.1.0 wrote for [`lines_with_skeletons`].
const PAGE_WITH_SKELETONS: &[u8] = include_bytes!("skeletons.page");

fn lines_with_skeletons() -> Vec<LogRow> {
    let line = |row: u32| match row % 5 {
        0 | 1 => format!(
            r#"{{"id":{row},"share":{}.25,"user":{{"name":"é\"{}"}},"tags":[1,"x"]}}"#,
            row % 7,
            row % 3
        ),
        2 => format!(r#"{{ "id" : {row}, "ok": true, "none": null, "empty": "" }}"#),
        3 => format!("level=info took={row}ms msg=\"a b\"\n"),
        _ => format!("plain line {row}"),
    };
    rows_with((0..200).map(line))
}

fn rows_with(lines: impl Iterator<Item = String>) -> Vec<LogRow> {
    rows_of(lines.map(|line| LogRecord { body: line.into(), ..LogRecord::default() }).collect())
}

fn check_page(bytes: &[u8], rows: &[LogRow], selection: Selection) -> Result<(), FormatError> {
    let expected = selection.take(Vec::from_iter(rows));
    ColumnBatch::of_page(open(bytes, rows, selection), |batch| check_batch(&batch, &expected))
}

/// Returns the formats of which the page of `rows` has columns.
fn stored_formats(rows: &[LogRow]) -> Result<Vec<BodyFormat>, FormatError> {
    let [_, bytes] = encode(rows)?;
    ColumnBatch::of_page(open(&bytes, rows, Selection::all(rows.len())), |batch| {
        Ok(batch.body_fields()?.iter().map(|fields| fields.format()).collect())
    })
}

/// Reads a page in every way, and ignores the results.
fn read_everything(bytes: &[u8], rows: &[LogRow]) {
    let page = open(bytes, rows, Selection::all(rows.len()));
    let _ = page.record_chunk();
    let _ = ColumnBatch::of_page(page, |batch| {
        let _ = batch.bodies();
        for fields in batch.body_fields()? {
            for column in fields.columns(|_| true) {
                let _ = (fields.rows(), fields.line_with(&column, Scalar::Int(1)), fields.values(&[column]));
            }
        }
        Ok::<_, FormatError>(())
    });
}

fn json_object() -> impl Strategy<Value = String> {
    fn object(value: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
        let member = (r#" ?"(a|b|a\.b|é|=|\{|)" ?: ?"#, value).prop_map(|(key, value)| key + &value);
        (prop::collection::vec(member, 0..5), "( |\n)?")
            .prop_map(|(members, space)| format!("{{{}{space}}}", members.join(",")))
    }
    let scalar = r#""(x|7|é|\\"|\\\\|\{|)"|-?[0-9]{1,2}(\.[05]{1,2})?|true|null|\[(|1|"\]",\{\})\]"#;
    object(scalar.prop_recursive(2, 8, 4, object))
}

fn line() -> impl Strategy<Value = String> {
    let logfmt = r#"[ab]=(7|x|"x y"|"\\""|\{|)( {1,2}[abc]=(7|0\.5|\[|"é"|a=b|)){0,4}"#;
    let well_formed = prop_oneof![json_object(), logfmt];
    // Most insertions make a line malformed.
    let insertion = prop::option::weighted(0.2, (any::<prop::sample::Index>(), r#"[ ",:{}\[\]\\=\x00é]"#));
    (well_formed, "(\n|\r\n)?", insertion).prop_map(|(mut line, end, insertion)| {
        if let Some((position, text)) = insertion {
            line.insert_str(line.floor_char_boundary(position.index(line.len())), &text);
        }
        line + &end
    })
}

/// Repeats the lines, so that a page stores them as columns.
fn rows() -> impl Strategy<Value = Vec<LogRow>> {
    prop::collection::vec(line(), 1..8)
        .prop_map(|lines| rows_with(lines.iter().cycle().take(40 * lines.len()).cloned()))
}

proptest! {
    #[test]
    fn lines_are_read_exactly(rows in rows(), seed in any::<u64>()) {
        let [_, bytes] = encode(&rows)?;
        check_page(&bytes, &rows, Selection::all(rows.len()))?;
        check_page(&bytes, &rows, Selection::all(rows.len()).narrow(|row| seed >> (row % 64) & 1 == 1))?;
    }

    #[test]
    fn corrupt_tables_do_not_panic(
        rows in rows(),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 8),
    ) {
        let [_, table] = encode(&rows)?;
        for (good, rows) in [(&table[..], rows), (PAGE_WITH_SKELETONS, lines_with_skeletons())] {
            for (position, byte) in &changes {
                let mut bytes = good.to_vec();
                bytes[position.index(good.len())] = byte % 16;
                read_everything(&bytes, &rows);
            }
        }
    }
}

#[test]
fn skeletons_of_the_first_release_are_read() -> Result<(), FormatError> {
    let rows = lines_with_skeletons();
    let all = Selection::all(rows.len());
    assert!(
        open(PAGE_WITH_SKELETONS, &rows, all.clone()).table(|page| Ok(page.has(super::skeletons::LAYOUT)))?
    );
    for selection in [all.narrow(|row| row % 5 == 3), Selection::patchy(rows.len()), all] {
        check_page(PAGE_WITH_SKELETONS, &rows, selection)?;
    }
    Ok(())
}

#[test]
fn optional_keys_are_columns_but_ids_as_keys_are_not() -> Result<(), FormatError> {
    let line = |keys: [u32; 3]| format!("{{{}}}", keys.map(|key| format!(r#""k{key}":1"#)).join(","));
    let optional = rows_with(
        (0..1000).map(|row| line([row % 11, 11 + row % 13, 24 + row % 17].map(|key| key * 7 % 41))),
    );
    assert_eq!(stored_formats(&optional)?, [BodyFormat::Json]);
    assert_eq!(stored_formats(&lines_with_skeletons())?, [BodyFormat::Json, BodyFormat::Logfmt]);
    assert_eq!(stored_formats(&rows_with((0..1000).map(|row| line([0, 1, 2 + row]))))?, []);
    Ok(())
}
