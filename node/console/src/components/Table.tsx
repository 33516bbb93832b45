// A table that keeps its sort order in the URL and reveals long results page by page.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { formatCount, optional } from "../model/format";
import { param, replaceParams } from "../state/router";

export interface Column<Row> {
  title: string;
  cell(row: Row): ComponentChildren;
  /** Makes the column sortable. */
  order?(row: Row): number | string;
  /** A `wide` column takes the remaining width and wraps. */
  kind?: "number" | "wide";
  /** Hides the column in a narrow window, so that the others fit. */
  isSecondary?: boolean;
}

interface TableProps<Row> {
  /** Unique within the page. */
  name: string;
  columns: Column<Row>[];
  rows: Row[];
  empty?: ComponentChildren;
  pageSize?: number;
}

export function Table<Row>({ name, columns, rows, empty, pageSize = 100 }: TableProps<Row>) {
  const [limit, setLimit] = useState(pageSize);
  if (rows.length === 0) return <>{empty}</>;

  const sortParam = `sort.${name}`;
  const isDescending = param(sortParam).startsWith("-");
  const sortColumn = columns.find(({ title }) => title === param(sortParam).replace(/^-/, ""));
  const sorted = sortColumn?.order ? sortRows(rows, sortColumn.order, isDescending) : rows;
  const direction = isDescending ? "descending" : "ascending";

  function sortBy(column: Column<Row>) {
    const descend = column === sortColumn ? !isDescending : column.kind === "number";
    replaceParams({ [sortParam]: (descend ? "-" : "") + column.title });
  }
  return (
    <div class="scroll" tabIndex={0}>
      <table class="table" aria-label={name}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th
                class={column.kind}
                data-secondary={column.isSecondary}
                aria-sort={column === sortColumn ? direction : undefined}
              >
                {column.order ? <button onClick={() => sortBy(column)}>{column.title}</button> : column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {sorted.slice(0, limit).map((row) => (
            <tr>
              {columns.map(({ kind, cell, isSecondary }) => (
                <td class={kind} data-secondary={isSecondary}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <p class="footnote">
          Showing {formatCount(limit)} of {formatCount(rows.length)}
          <button class="button" onClick={() => setLimit(limit * 2)}>
            Show more
          </button>
        </p>
      )}
    </div>
  );
}

function sortRows<Row>(rows: Row[], order: (row: Row) => number | string, isDescending: boolean): Row[] {
  const sign = isDescending ? -1 : 1;
  return rows.toSorted((a, b) => (order(a) === order(b) ? 0 : order(a) > order(b) ? sign : -sign));
}

export function secondary<Row>(column: Column<Row>): Column<Row> {
  return { ...column, isSecondary: true };
}

/** A sortable column of numbers, some of which may be unknown. */
export function numberColumn<Row>(
  title: string,
  value: (row: Row) => number | null | undefined,
  format = formatCount,
): Column<Row> {
  return { title, kind: "number", cell: (row) => optional(value(row), format), order: (row) => value(row) ?? -1 };
}
