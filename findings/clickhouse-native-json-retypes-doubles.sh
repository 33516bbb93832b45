#!/usr/bin/env bash
# ClickHouse 26.11 (chdb 4.6.0), a JSON column in the Native format. Expected: an attribute keeps its type in
# ClickHouse's own format. Seen: with `output_format_native_write_json_as_string`, the Float64 5.0 is written as `5`
# and read back as an Int64, while 5.5 stays a Float64. Queries of the subcolumn `.:Float64` then skip the whole
# values without an error: the average of 5.0 and 5.5 is 5.5. Without the setting, it is 5.25.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install --quiet chdb==4.6.0 chdb-core==26.11.1
cat >finding.py <<'END'
from chdb.session import Session

with Session("data") as session:
    for as_string in (0, 1):
        file = f"file('rows-{as_string}', Native)"
        session.query(f"""
            INSERT INTO FUNCTION {file}
            SELECT arrayJoin(['{{"duration_ms":5.0}}', '{{"duration_ms":5.5}}'])::JSON AS attributes
            SETTINGS output_format_native_write_json_as_string = {as_string}
        """)
        columns = "groupArray(toString(dynamicType(attributes.duration_ms))), avg(attributes.duration_ms.:Float64)"
        print(*str(session.query(f"SELECT {columns} FROM {file}", "TSV")).split(), end="; ")
END
seen=$(venv/bin/python finding.py)
echo "$seen"
[ "$seen" = "['Float64','Float64'] 5.25; ['Int64','Float64'] 5.5; " ] ||
  { echo "the behaviour has changed" >&2; exit 1; }
