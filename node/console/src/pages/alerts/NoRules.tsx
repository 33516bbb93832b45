// Shows a tenant without rules how to load the first one.
import { CopyButton } from "../../components/controls";
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { Empty } from "../../components/states";
import { tenant, token } from "../../state/credentials";
import { pageLink } from "../../state/router";

const EXAMPLE = `groups:
  - name: logs
    interval: 15s
    rules:
      - alert: ErrorLogs
        expr: sum by (service_name) (count_over_time({service_name=~".+"} | detected_level="error" [15m])) > 0
        annotations:
          summary: "{{ $labels.service_name }} logged {{ $value }} errors in 15 minutes"`;

export function NoRules() {
  // The tenant comes from the URL, so it must not reach a shell unchecked.
  const name = /^[\w.-]+$/.test(tenant.value) ? tenant.value : "NAME";
  const tenantFlag = tenant.value || token.value ? ` --tenant ${name}` : "";
  const steps = {
    "1. Save this as example.yaml": EXAMPLE,
    "2. Load it as an administrator": `otelctl --endpoint ${location.origin}${tenantFlag} rules load example.yaml`,
  };
  return (
    <div class="stack">
      <Empty title="This tenant has no rules">
        Select Add alert above, Add alerts on the page of a <a href={pageLink("services")}>service</a>, or{" "}
        <Icon name="bell" /> Create alert below any chart. Or load a rule file in Prometheus' format, with PromQL, LogQL
        or TraceQL expressions.
      </Empty>
      {Object.entries(steps).map(([title, text]) => (
        <Panel title={title} actions={<CopyButton text={text} label="Copy" />}>
          <pre class="rule-example">{text}</pre>
        </Panel>
      ))}
    </div>
  );
}
