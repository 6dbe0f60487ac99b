# `make docs` builds the manual with these settings.
site_name: AppSwitch
site_dir: build/site
strict: true
hooks: [tools/docs_site.py]
plugins: [search]
extra_css: [site.css]

theme:
  name: readthedocs
  highlightjs: false  # it would be loaded from another host

markdown_extensions:
  - toc:
      permalink: " "  # site.css draws the sign, which keeps it out of search results

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: README.md
  - Start:
      - Install: installing.md
      - tutorial.md
      - concepts.md
      - Comparison: comparison.md
  - Guides:
      - guides/run.md
      - guides/apps.md
      - guides/testing.md
      - guides/sandbox.md
      - guides/allow-lists.md
      - guides/proxy.md
      - guides/publishing.md
      - guides/health.md
      - guides/instances.md
      - guides/policy.md
      - guides/faults.md
      - guides/clusters.md
      - guides/containers.md
      - guides/kubernetes.md
      - guides/systemd.md
      - guides/observing.md
      - guides/operating.md
      - guides/upgrading.md
      - guides/troubleshooting.md
  - Reference:
      - Commands: reference/cli.md
      - reference/settings.md
      - reference/api.md
      - reference/differences.md
      - reference/security.md
      - results/compatibility.md
      - results/suites.md
  - Performance:
      - Summary: results/performance.md
      - Workloads: results/workload-benchmarks.md
      - Busy servers: results/busy-benchmarks.md
      - One host: results/benchmarks.md
      - UDP: results/udp-benchmarks.md
      - Kernel generator: results/kernel-benchmarks.md
      - Clusters: results/cluster-benchmarks.md
      - Containers: results/container-benchmarks.md
      - Kubernetes: results/kubernetes-benchmarks.md
      - Gateways: results/gateway-benchmarks.md
      - Approaches: results/approaches.md
      - Failure detection: results/detection.md
      - Scale: results/scale.md
