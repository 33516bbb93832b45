// Shows what occupies the storage, and offers the commands that reduce it.
import { IconButton } from "../../components/controls";
import { Page } from "../../components/layout";
import { refresh } from "../../state/router";
import { Consumers } from "./Consumers";
import { Tenants } from "./Tenants";

export function UsagePage() {
  return (
    <Page title="Usage" actions={<IconButton icon="refresh" label="Refresh" onClick={refresh} />}>
      <p class="muted">Sizes include all replicas and the object store, but not the rows of the last five minutes.</p>
      <Tenants />
      <Consumers />
    </Page>
  );
}
