// Explains an empty result.
import { SIGNALS, type Search } from "../../model/search";
import { EmptyRange } from "../states";

export function NoMatches({ search }: { search: Search }) {
  return <EmptyRange title={`No ${SIGNALS[search.signal].records} match`} />;
}
