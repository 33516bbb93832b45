// Buttons that include or exclude the spans with an attribute value.
import { TermButtons } from "../../components/search/TermButtons";
import { shortName } from "../../model/comparison";
import { searchTerm } from "./terms";

export function ValueFilters({ attribute, value }: { attribute: string; value: string }) {
  const term = searchTerm(attribute, value);
  return term ? <TermButtons term={term} label={`${shortName(attribute)} ${value}`} /> : null;
}
