# Use one job for each pool, with a name that starts with "mhsm". Enter the three addresses that `mhsm up`
# prints; they stay the same for the life of the pool. Other machines need `mhsm up --metrics-address`.
global:
  scrape_interval: 10s
  evaluation_interval: 10s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: mhsm
    metrics_path: /metrics
    static_configs:
      - targets: ["127.0.0.1:9100", "127.0.0.1:9101", "127.0.0.1:9102"]
