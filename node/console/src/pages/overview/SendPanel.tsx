// Shows how to send telemetry to this server.
import { CopyButton, currentTab, Tabs } from "../../components/controls";
import { Panel } from "../../components/layout";
import { tenant, token } from "../../state/credentials";
import { SENDERS, snippets } from "./snippets";

export function SendPanel() {
  const text = snippets(location.origin, tenant.value, token.value !== "")[currentTab(SENDERS)];
  return (
    <Panel
      title="Send telemetry"
      actions={
        <>
          <Tabs tabs={SENDERS} />
          <CopyButton label="Copy the snippet" text={text} />
        </>
      }
    >
      <pre class="snippet">{text}</pre>
      <p class="footnote">
        The snippets assume the default OTLP/HTTP port, 4318.
        {token.value && " Replace WRITE_TOKEN with a token that has the write scope."}
      </p>
    </Panel>
  );
}
