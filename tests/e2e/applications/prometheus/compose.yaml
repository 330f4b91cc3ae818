# Prometheus, with its data in the image's VOLUME, and the node exporter.
services:
  prometheus:
    build: .
    command: [--config.file=/etc/prometheus.yml, --storage.tsdb.path=/prometheus, "--storage.tsdb.retention.time=${RETENTION:-1d}"]
    ports: ["8000:9090"]
    configs: [{source: scrape, target: /etc/prometheus.yml}]
    mem_limit: 512m
  exporter:
    image: localhost/prometheus-packages
    command: [prometheus-node-exporter, --path.procfs=/host/proc, --collector.disable-defaults, --collector.meminfo]
    pid: host
    expose: [9100]
    volumes: ["/proc:/host/proc:ro"]
    networks: {default: {aliases: [nodes.metrics.test]}}
configs:
  scrape:
    content: |
      global: {scrape_interval: 1s}
      scrape_configs:
        - job_name: node
          dns_sd_configs: [{names: [nodes.metrics.test], type: A, port: 9100, refresh_interval: 1s}]
