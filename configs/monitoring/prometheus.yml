# A Prometheus for one cluster: docs/monitoring.md. On each host runs: vsync metrics --listen ADDRESS:9405
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: vsync  # one job for each cluster; its name begins with "vsync"
    static_configs:
      - targets: ["host1:9405", "host2:9405", "host3:9405"]
