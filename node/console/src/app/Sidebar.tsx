// The navigation, and the controls that apply to all pages.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { clusterStatus } from "../api/cluster";
import { firingAlerts } from "../api/rules";
import { activeTenants, storedTenants } from "../api/usage";
import { Icon, type IconName } from "../components/Icon";
import { Dialog } from "../components/layout";
import { formatCount } from "../model/format";
import { TENANT_SEPARATOR } from "../model/tenants";
import { SECOND } from "../model/time";
import { VERDICT_TONES } from "../pages/cluster/tones";
import { refusal } from "../state/access";
import { signOut, tenant, token, userName } from "../state/credentials";
import { pageLink, path, setParams, viewLink } from "../state/router";
import { isDark, toggleTheme } from "../state/theme";
import { useQuery } from "../state/useQuery";
import { isAvailable, PAGES } from "./pages";
import { ShortcutHelp, useShortcuts } from "./shortcuts";

const TENANTS_MAX = 8;

export function Sidebar() {
  const [dialog, setDialog] = useState<"tenant" | "shortcuts">();
  const close = () => setDialog(undefined);
  const [section] = path.value.split("/");
  useShortcuts(() => setDialog("shortcuts"));
  const bar = useRef<HTMLElement>(null);
  // On a phone, the bar scrolls sideways.
  useLayoutEffect(() => {
    bar.current?.querySelector("[aria-current=true]")?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [section]);
  return (
    <header ref={bar} class="sidebar">
      <a class="brand" href={pageLink("")}>
        <img src="/ui/assets/icon.svg" alt="" />
        <span class="sidebar-label">oteld</span>
      </a>
      <nav class="menu" aria-label="Pages">
        {PAGES.filter(isAvailable).map((page) => (
          <a key={page.path} href={pageLink(page.path)} title={page.title} aria-current={page.path === section}>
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
          label={tenant.value ? `Tenant: ${tenant.value}` : refusal.value === "several" ? "Tenant: several" : "Tenant"}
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
  const count = useQuery(firingAlerts, 30 * SECOND).data?.alerts.length;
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
  // A user who may see neither list types the name.
  const stored = useQuery(storedTenants).data ?? [];
  const active = useQuery(activeTenants).data ?? [];
  const tenants = [...new Set([...stored, ...active, ...tenant.value.split(TENANT_SEPARATOR)])].filter(Boolean).sort();
  // The list completes the last of the typed names.
  const earlier = name === tenant.value ? [""] : name.split(TENANT_SEPARATOR);
  const last = earlier.pop() ?? "";
  const matches = tenants.filter((known) => known.includes(last) && !earlier.includes(known));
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
        {matches.length > 0 && (
          <nav class="menu tenant-list" aria-label="Tenants">
            {matches.slice(0, TENANTS_MAX).map((known) => (
              <a
                href={viewLink({ tenant: [...earlier, known].join(TENANT_SEPARATOR) })}
                aria-current={known === tenant.value}
                onClick={onClose}
              >
                <span class="truncate">{known}</span>
              </a>
            ))}
            {matches.length > TENANTS_MAX && (
              <small>Type to find the other {formatCount(matches.length - TENANTS_MAX)}.</small>
            )}
          </nav>
        )}
        <p class="muted">
          Leave it empty for {token.value ? "the tenant of your token" : "the default tenant"}. To read several tenants,
          enter <code>a|b</code>.
        </p>
        <button class="button primary">Switch</button>
      </form>
    </Dialog>
  );
}
