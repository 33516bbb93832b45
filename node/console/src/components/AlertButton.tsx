// Offers an alert on a query that has no result yet.
import { countingSource } from "../model/alert";
import type { Source } from "../model/source";
import { isWholeTenant } from "../state/access";
import { openAlertDialog } from "../state/dialog";
import { Icon } from "./Icon";

export function AlertButton({ title, source, unit }: { title: string; source: Source; unit?: string }) {
  if (!isWholeTenant.value) return null;
  return (
    <button class="button" onClick={() => openAlertDialog(title, countingSource(source), unit)}>
      <Icon name="bell" />
      Create alert
    </button>
  );
}
