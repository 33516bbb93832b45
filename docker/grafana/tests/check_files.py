"""Checks the references between dashboards, rules, runbooks and cluster.yml, without a server."""

import re
import unittest

import yaml

from files import DASHBOARDS, GRAFANA, PROMETHEUS, PROVISIONING, ROOT, RULES, panels


class Files(unittest.TestCase):
    def test_every_runbook_link_resolves(self):
        for name, rule in RULES.items():
            path, _, anchor = rule["annotations"]["runbook_url"].partition("#")
            headings = re.findall(r"^#+ (.+)", (ROOT / path).read_text(), re.MULTILINE)
            self.assertIn(anchor, ["", *(heading.lower().replace(" ", "-") for heading in headings)], name)

    def test_every_rule_fires_in_a_unit_test(self):
        tested = re.findall(r'alertname="(\w+)"', (PROMETHEUS / "alerts.test.yaml").read_text())
        self.assertEqual(set(tested), set(RULES))

    def test_no_panel_substitutes_a_constant_for_missing_data(self):
        for dashboard in DASHBOARDS.values():
            for panel in panels(dashboard):
                self.assertNotRegex(str(panel["targets"]), r"\b(vector|absent\w*)\(")

    def test_data_sources_escape_every_dollar_sign(self):
        self.assertNotIn("$", str(yaml.safe_load(PROVISIONING)).replace("$$", ""))

    def test_the_home_dashboard_exists(self):
        environment = yaml.safe_load((ROOT / "cluster.yml").read_text())["services"]["grafana"]["environment"]
        path = environment["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"]
        self.assertTrue((GRAFANA / path.removeprefix("/var/lib/grafana/")).is_file(), path)


if __name__ == "__main__":
    unittest.main()
