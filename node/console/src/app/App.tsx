// The application shell: navigation, sign-in and the page that the URL selects.
import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { Page } from "../components/layout";
import { Empty } from "../components/states";
import { NewAlertDialog } from "../pages/alerts/AlertDialog";
import { RuleGraph } from "../pages/alerts/RuleGraph";
import { PinDialog } from "../pages/boards/PinDialog";
import { SaveDialog } from "../pages/boards/SaveDialog";
import { TracePage } from "../pages/trace/TracePage";
import { refusal } from "../state/access";
import { caller, signInPrompt } from "../state/credentials";
import { closeDialog, dialog } from "../state/dialog";
import { languageOfPage } from "../state/links";
import { pageLink, param, path } from "../state/router";
import { isRedeeming } from "./oidc";
import { isAvailable, PAGES } from "./pages";
import { Sidebar } from "./Sidebar";
import { SignIn } from "./SignIn";

const REFUSAL_REASONS = {
  several: "This page shows one tenant at a time: select one under Tenant.",
  restricted: "This page describes the whole tenant, and you may read only a part of it.",
};

export function App() {
  const main = useRef<HTMLElement>(null);
  const focusPage = () => main.current?.focus();
  useLayoutEffect(() => {
    closeDialog();
    focusPage();
    main.current?.scrollTo(0, 0);
  }, [path.value]);

  if (isRedeeming.value) return <main class="sign-in">Signing in…</main>;
  if (signInPrompt.value) return <SignIn {...signInPrompt.value} />;
  // The keys discard all loaded data when the credentials or the page change.
  return (
    <div class="app" key={caller.value}>
      <button class="button skip" onClick={focusPage}>
        Skip to the page
      </button>
      <Sidebar />
      <main ref={main} tabIndex={-1}>
        <CurrentPage key={path.value} />
      </main>
      <CurrentDialog />
    </div>
  );
}

function CurrentDialog() {
  const current = dialog.value;
  if (!current) return null;
  if (current.kind === "save") return <SaveDialog />;
  return current.kind === "pin" ? <PinDialog chart={current.chart} /> : <NewAlertDialog chart={current.chart} />;
}

function CurrentPage() {
  const [error] = useErrorBoundary((error) => reportError(error));
  if (error) return <DeadEnd title="Cannot show this page" reason={`${error}.`} />;

  const traceId = /^traces\/([^/]+)$/.exec(path.value)?.[1];
  if (traceId) return <TracePage traceId={traceId} />;
  const language = languageOfPage(path.value);
  if (language && param("rule")) return <RuleGraph language={language} />;
  const page = PAGES.find((page) => page.path === path.value);
  if (page && refusal.value && !isAvailable(page))
    return <DeadEnd title={page.title} reason={REFUSAL_REASONS[refusal.value]} />;
  return page ? (
    <page.Component />
  ) : (
    <DeadEnd title="Page not found" reason="The console has no page at this address." />
  );
}

function DeadEnd({ title, reason }: { title: string; reason: string }) {
  return (
    <Page title={title} canSave={false}>
      <Empty title={reason}>
        <a href={pageLink("")} target="_self">
          Go to the overview
        </a>
      </Empty>
    </Page>
  );
}
