// Adds and removes filters by click.
import { Chip, IconButton } from "../../components/controls";
import { quote } from "../../model/syntax";
import { param, setParams } from "../../state/router";
import { applyFilter, currentFilters, removeFilter } from "./view";

export function FilterButtons({ field, value }: { field: string; value: string }) {
  return (
    <>
      <IconButton
        icon="plus"
        label={`Include ${field} ${value}`}
        onClick={() => applyFilter({ field, operator: "=", value })}
      />
      <IconButton
        icon="minus"
        label={`Exclude ${field} ${value}`}
        onClick={() => applyFilter({ field, operator: "!=", value })}
      />
    </>
  );
}

export function FilterChips() {
  return (
    <>
      {currentFilters().map((filter) => (
        <Chip
          text={`${filter.field} ${filter.operator} ${quote(filter.value)}`}
          onRemove={() => removeFilter(filter)}
        />
      ))}
      {param("pattern") && <Chip text={`pattern ${param("pattern")}`} onRemove={() => setParams({ pattern: "" })} />}
    </>
  );
}
