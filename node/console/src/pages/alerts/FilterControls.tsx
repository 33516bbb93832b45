// The filter that the lists of alerts and rules share, and its controls.
import type { ComponentChildren } from "preact";
import { Chip, SearchBox } from "../../components/controls";
import { param, paramList, replaceParams, setParams } from "../../state/router";
import type { Filter } from "./rows";

export function currentFilter(): Filter {
  return {
    text: param("find"),
    state: param("state"),
    group: param("group"),
    alertname: param("alertname"),
    labels: paramList("label"),
  };
}

/** `children` are the further controls of one list. */
export function FilterControls({ children }: { children: ComponentChildren }) {
  const { text, group, alertname, labels } = currentFilter();
  return (
    <div class="row">
      <SearchBox label="Search names, labels and text" value={text} onInput={(find) => replaceParams({ find })} />
      {children}
      {alertname && <Chip text={alertname} onRemove={() => setParams({ alertname: "" })} />}
      {group && <Chip text={group} onRemove={() => setParams({ group: "" })} />}
      {labels.map((pair) => (
        <Chip text={pair} onRemove={() => setParams({ label: labels.filter((other) => other !== pair) })} />
      ))}
    </div>
  );
}
