// Adds a term or its negation to the search box. A second click removes it.
import { hasTerm, isExpressible, negate, type Term } from "../../model/terms";
import { param } from "../../state/router";
import { toggleSearchTerm } from "../../state/search";
import { IconButton } from "../controls";

/** `label` names the field and the value, such as `region north`. */
export function TermButtons({ term, label }: { term: Term; label: string }) {
  if (!isExpressible(term)) return null;
  const toggle = (term: Term) => ({ isPressed: hasTerm(param("text"), term), onClick: () => toggleSearchTerm(term) });
  return (
    <>
      <IconButton icon="plus" label={`Include ${label}`} {...toggle(term)} />
      <IconButton icon="minus" label={`Exclude ${label}`} {...toggle(negate(term))} />
    </>
  );
}
