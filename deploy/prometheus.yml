# Scrapes the partitions of a pool on this machine. Enter the addresses that `mhsm up` prints
# (also metrics_endpoint in connection.json); they stay the same for the life of the pool.
global:
  scrape_interval: 10s
scrape_configs:
  - job_name: mhsm
    metrics_path: /metrics
    static_configs:
      - targets: ["127.0.0.1:9100", "127.0.0.1:9101", "127.0.0.1:9102"]
