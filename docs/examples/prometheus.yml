# Prometheus for a cluster that was started with: raftdeck up --metrics 9464
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files:
  - alerts.yml  # made by: raftdeck metrics --rules > alerts.yml
scrape_configs:
  - job_name: raftdeck
    http_sd_configs:
      - url: http://127.0.0.1:9464/targets
        refresh_interval: 5s
