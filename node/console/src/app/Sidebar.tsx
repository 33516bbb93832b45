// The navigation, and the controls that apply to all pages.
import { useState } from "preact/hooks";
import { clusterStatus } from "../api/cluster";
import { firingAlerts } from "../api/rules";
import { Icon, type IconName } from "../components/Icon";
import { Dialog } from "../components/layout";
import { formatCount } from "../model/format";
import { SECOND } from "../model/time";
import { VERDICT_TONES } from "../pages/cluster/tones";
import { signOut, tenant, token, userName } from "../state/credentials";
import { pageLink, path, setParams } from "../state/router";
import { isDark, toggleTheme } from "../state/theme";
import { useQuery } from "../state/useQuery";
import { PAGES } from "./pages";
import { ShortcutHelp, useShortcuts } from "./shortcuts";

export function Sidebar() {
  const [dialog, setDialog] = useState<"tenant" | "shortcuts">();
  const close = () => setDialog(undefined);
  const [section] = path.value.split("/");
  useShortcuts(() => setDialog("shortcuts"));
  return (
    <header class="sidebar">
      <a class="brand" href={pageLink("")}>
        <img src="/ui/assets/icon.svg" alt="" />
        <span class="sidebar-label">oteld</span>
      </a>
      <nav class="menu" aria-label="Pages">
        {PAGES.map((page) => (
          <a href={pageLink(page.path)} title={page.title} aria-current={page.path === section}>
            <Icon name={page.icon} />
            <span class="sidebar-label">{page.title}</span>
            {page.path === "alerts" && <FiringCount />}
            {page.path === "cluster" && <HealthDot />}
          </a>
        ))}
      </nav>
      <div class="menu">
        <Command
          icon="tenant"
          label={tenant.value ? `Tenant: ${tenant.value}` : "Tenant"}
          onClick={() => setDialog("tenant")}
        />
        <Command icon="theme" label={isDark.value ? "Light theme" : "Dark theme"} onClick={toggleTheme} />
        <Command icon="keyboard" label="Shortcuts" onClick={() => setDialog("shortcuts")} />
        {userName.value && (
          <p class="sidebar-label user truncate" title={`Signed in as ${userName.value}`}>
            {userName.value}
          </p>
        )}
        {token.value && <Command icon="lock" label="Sign out" onClick={signOut} />}
      </div>
      {dialog === "tenant" && <TenantDialog onClose={close} />}
      {dialog === "shortcuts" && <ShortcutHelp onClose={close} />}
    </header>
  );
}

function Command({ icon, label, onClick }: { icon: IconName; label: string; onClick(): void }) {
  return (
    <button title={label} data-icon={icon} onClick={onClick}>
      <Icon name={icon} />
      <span class="sidebar-label truncate">{label}</span>
    </button>
  );
}

function FiringCount() {
  const count = useQuery(firingAlerts, 30 * SECOND).data?.length;
  return count ? (
    <span class="badge" role="img" aria-label={`${formatCount(count)} firing`} data-tone="bad">
      {formatCount(count)}
    </span>
  ) : null;
}

function HealthDot() {
  const verdict = useQuery(clusterStatus, 10 * SECOND).data?.verdict;
  return verdict ? (
    <span class="health-dot" role="img" aria-label={verdict} title={verdict} data-tone={VERDICT_TONES[verdict]} />
  ) : null;
}

function TenantDialog({ onClose }: { onClose(): void }) {
  const [name, setName] = useState(tenant.value);
  function submit(event: Event) {
    event.preventDefault();
    setParams({ tenant: name });
    onClose();
  }
  return (
    <Dialog title="Switch tenant" onClose={onClose}>
      <form class="form" onSubmit={submit}>
        <label>
          Tenant
          <input
            autofocus
            pattern="[!-~]*"
            value={name}
            onInput={(event) => setName(event.currentTarget.value.trim())}
          />
        </label>
        <p class="muted">Leave it empty for {token.value ? "the tenant of your token" : "the default tenant"}.</p>
        <button class="button primary">Switch</button>
      </form>
    </Dialog>
  );
}
