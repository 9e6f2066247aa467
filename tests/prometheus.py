"""Evaluates all alerts and all queries of the dashboard with promtool. Two clusters share one job and all names.

`prometheus.py DIRECTORY` instead evaluates the metrics that real daemons have written there. tests/recipes/prometheus.sh runs that.
"""

import json
import pathlib
import re
import subprocess
import sys
import tempfile

RULES = pathlib.Path("deploy/prometheus/alerts.yml").resolve()
DASHBOARD = json.loads(pathlib.Path("deploy/grafana/haclusterd.json").read_text())
VIP, MEMBER = 'vip="web"', 'member="lb3"'
# Metric, labels, healthy values, faulty values, and the alert for those.
METRICS = [
    ("vip_served", VIP, "1x20", "0x20", "VipNotServed"),
    ("health", "", "0x40", "1x40", "Degraded"),
    ("vip_has_owner", VIP, "1x20", "0x20", "VipUnowned"),
    ("vip_owned_here", VIP, "{is_owner}x20", "1x20", "VipTwoOwners"),
    ("vip_conflict", VIP, "0x20", "1x20", "VipTwoOwners"),
    ("vip_unreachable", VIP, "0x20", "1x20", "VipUnreachable"),
    ("vip_term", VIP, "1x20", "1+1x20", "Flapping"),
    ("member_alive", MEMBER, "1x20", "0x20", "MemberDown"),
    ("member_healthy", MEMBER, "1x20", "0x20", "Unhealthy"),
    ("member_config_differs", MEMBER, "0x20", "1x20", "ConfigDiffers"),
    ("member_sites_lacking", MEMBER, "0x20", "2x20", "SitesLacking"),
    ("member_behind", MEMBER, "0x20", "1x20", "Behind"),
    ("member_certificate_expiry_seconds", MEMBER, "100900x20", "1900x20", "CertificateExpires"),
    ("voters_in_contact", "", "3x20", "2x20", "QuorumAtRisk"),
    ("core_late_seconds", 'quantile="0.999"', "0x20", "1x20", "Late"),
    ("fence", "", "1x20", "0x20", "NoFence"),
    ("up", "", "1x20", "0x20", "Down"),
    ("voters", "", "3x20", "3x20", None),
    ("voters_needed", "", "2x20", "2x20", None),
    ("members_alive", "", "3x20", "4x20", None),
    ("warnings", "", "0x20", "1x20", None),
    ("member_priority", MEMBER, "100x20", "200x20", None),
    ("member_rtt_seconds", MEMBER, "1x20", "2x20", None),
    ("frames_unsent_total", "", "0x20", "0+60x20", None),
    ("messages_oversize_total", "", "0x20", "0+60x20", None),
]
ALERTS_OF_NODES = {"Flapping", "QuorumAtRisk", "Late", "NoFence", "Down"}
# By panel ID: the sum of its series in a healthy cluster, and with all faults.
PANELS = {1: (0, 1), 2: (3, 4), 3: (3, 2), 4: (0, 1), 5: (1, 2), 6: (100, 200), 7: (0, 15), 8: (0, 2), 9: (2, 4), 11: (0, 4)}
STATUS_PANEL, UNSERVED_PANEL = 12, 13
PANELS |= {STATUS_PANEL: (0, 1), UNSERVED_PANEL: (0, 1), 14: (0, 2), 15: (0, 1), 16: (100000, 1000)}
# Labels of most metrics, and of build_info: as served, with a target label `cluster`, and also with `honor_labels`.
SCRAPES = [("", 'cluster="{}"'), ('cluster="eu",', 'cluster="eu",exported_cluster="{}"'), ('cluster="eu",', 'cluster="{}"')]
# By situation of real daemons: the cluster's health, and the number of VIPs that are not served.
SITUATIONS = {
    "healthy": (0, 0),
    "closed-firewall": (1, 0),
    "missing-port": (1, 0),
    "expired-certificate": (1, 0),
    "cut-off": (1, 0),
    "removed": (0, 0),
    "all-dead": (2, 1),
}


def series(scrape, faults):
    """Cluster a is healthy. In cluster b, the metrics in `faults` are not."""
    for node in ["a1", "a2", "b1", "b2"]:
        target = f'job="haclusterd",instance="{node}",'
        # After an upgrade, both versions can be visible for some minutes.
        for version, values in enumerate(["1x13", "_x13 1x27"]):
            yield f'haclusterd_build_info{{{target}version="{version}",{scrape[1].format(node[0])}}}', values
        for metric, labels, healthy, faulty, _ in METRICS:
            name = metric if metric == "up" else f"haclusterd_{metric}"
            values = faulty if node[0] == "b" and metric in faults else healthy
            yield f"{name}{{{target}{scrape[0]}{labels}}}", values.format(is_owner=int(node[1] == "1"))


def expectation(query, time, expected):
    samples = [{"labels": labels, "value": value} for labels, value in expected.items()]
    return {"expr": query, "eval_time": time, "exp_samples": samples}


def case(scrape, faults, query, expected):
    time = "30m" if faults == ["health"] else "15m"
    return {
        "name": f"{scrape} {faults}",
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series(scrape, faults)],
        "promql_expr_test": [expectation(query, time, expected)],
    }


def cases(scrape):
    firing = 'count by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})'
    for metric, *_, alert in METRICS:
        places = ['instance="b1"', 'instance="b2"'] if alert in ALERTS_OF_NODES else ['cluster_id="b"']
        yield case(scrape, [metric], firing, {f'{{alertname="Haclusterd{alert}",{place}}}': 1 for place in places if alert})
    for panel in DASHBOARD["panels"]:
        for cluster, total in zip("ab", PANELS[panel["id"]], strict=True):
            query = panel["targets"][0]["expr"].replace("$cluster", cluster)
            yield case(scrape, [row[0] for row in METRICS], f"round(sum({query})) or vector(0)", {"{}": total})
    choices = DASHBOARD["templating"]["list"][1]["query"].removeprefix("query_result")
    yield case(scrape, [], choices, {'{cluster="a"}': 1, '{cluster="b"}': 1})


def real_case(directory, health, unserved):
    """The directory has one scrape of each node. Its values last for 30 minutes."""
    inputs = []
    for node in ["lb1", "lb2", "lb3"]:
        for name, labels, value in re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", (directory / node).read_text(), re.MULTILINE):
            inputs.append({"series": f'{name}{{job="haclusterd",instance="{node}",{labels}}}', "values": f"{value}x30"})

    critical = 'count by (alertname) (ALERTS{alertstate="firing",severity="critical"})'
    pages = {'{alertname="HaclusterdVipNotServed"}': unserved} if unserved else {}
    degraded = 'count(ALERTS{alertstate="firing",severity="warning",alertname="HaclusterdDegraded"})'
    cluster = re.search(r'cluster="([^"]+)"', (directory / "lb1").read_text())[1]
    queries = {panel["id"]: panel["targets"][0]["expr"].replace("$cluster", cluster) for panel in DASHBOARD["panels"]}
    expectations = [
        expectation(critical, "1m", pages),
        expectation(critical, "30m", pages),
        expectation(degraded, "29m", {}),
        expectation(degraded, "30m", {"{}": 1} if health else {}),
        expectation(queries[STATUS_PANEL], "1m", {"{}": health}),
        expectation(queries[UNSERVED_PANEL], "1m", {"{}": unserved}),
    ]
    return {"name": directory.name, "interval": "1m", "input_series": inputs, "promql_expr_test": expectations}


if len(sys.argv) > 1:
    tests = [real_case(pathlib.Path(sys.argv[1], name), *verdict) for name, verdict in SITUATIONS.items()]
else:
    tests = [one for scrape in SCRAPES for one in cases(scrape)]

assert set(re.findall(r"alert: Haclusterd(\w+)", RULES.read_text())) == {row[-1] for row in METRICS} - {None}
with tempfile.NamedTemporaryFile("w") as file:
    json.dump({"rule_files": [str(RULES)], "tests": tests}, file)
    file.flush()
    subprocess.run(["promtool", "test", "rules", file.name], check=True)
