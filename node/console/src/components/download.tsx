// Saves what a page has loaded as a file.
import { toCsv, type Cell } from "../model/csv";
import { IconButton } from "./controls";

export function download(fileName: string, text: string) {
  const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: fileName }).click();
  URL.revokeObjectURL(href);
}

interface CsvButtonProps {
  /** What the file holds, such as `lines`. */
  subject: string;
  /** The name of the file, without its extension. */
  name?: string;
  rows(): Cell[][];
}

export function CsvButton({ subject, name = subject, rows }: CsvButtonProps) {
  return (
    <IconButton
      icon="download"
      label={`Download the ${subject} as CSV`}
      onClick={() => download(`${name}.csv`, toCsv(rows()))}
    />
  );
}
