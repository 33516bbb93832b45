// Shows how to send telemetry to this server.
import { otlpHttpPort } from "../../api/cluster";
import { CopyButton, currentTab, Tabs } from "../../components/controls";
import { Panel } from "../../components/layout";
import { tenant, token } from "../../state/credentials";
import { useQuery } from "../../state/useQuery";
import { SENDERS, snippets } from "./snippets";

const DEFAULT_PORT = 4318;

export function SendPanel() {
  const { data: port, isLoading } = useQuery(otlpHttpPort());
  const otlp = `${location.protocol}//${location.hostname}:${port ?? DEFAULT_PORT}`;
  const text = snippets(otlp, tenant.value, token.value !== "")[currentTab(SENDERS)];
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
        {port
          ? `This node receives OTLP/HTTP on port ${port}. A proxy or container may publish another port.`
          : !isLoading && `This node reports no OTLP/HTTP port, so the snippets assume the default, ${DEFAULT_PORT}.`}
        {token.value && " Replace WRITE_TOKEN with a token that has the write scope."}
      </p>
    </Panel>
  );
}
