// Includes or excludes the lines with a value of a field.
import { TermButtons } from "../../components/search/TermButtons";
import { logTerm } from "../../model/fields";

export function FieldButtons({ field, value }: { field: string; value: string }) {
  const term = logTerm(field, value);
  return term ? <TermButtons term={term} label={`${field} ${value || "(absent)"}`} /> : null;
}
