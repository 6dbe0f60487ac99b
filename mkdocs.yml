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
      - run.md
      - apps.md
      - testing.md
      - sandbox.md
      - allow-lists.md
      - proxy.md
      - publishing.md
      - health.md
      - instances.md
      - policy.md
      - faults.md
      - clusters.md
      - containers.md
      - kubernetes.md
      - systemd.md
      - observing.md
      - operating.md
      - troubleshooting.md
  - Reference:
      - Commands: cli.md
      - settings.md
      - api.md
      - differences.md
      - security.md
      - compatibility.md
      - suites.md
  - Performance:
      - Summary: performance.md
      - Workloads: workload-benchmarks.md
      - Busy servers: busy-benchmarks.md
      - One host: benchmarks.md
      - UDP: udp-benchmarks.md
      - Kernel generator: kernel-benchmarks.md
      - Clusters: cluster-benchmarks.md
      - Containers: container-benchmarks.md
      - Kubernetes: kubernetes-benchmarks.md
      - Gateways: gateway-benchmarks.md
      - Approaches: approaches.md
      - Failure detection: detection.md
      - Scale: scale.md
