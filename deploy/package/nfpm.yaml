# The deb and rpm packages. "make release" runs nfpm with this file, in a directory that internal/tools/release/release.sh has filled.
name: muster
arch: ${ARCH}
version: ${VERSION}
section: admin
maintainer: ${MAINTAINER}
license: Apache-2.0
description: |
  distributed probing service that acts on what it finds
  muster checks websites, databases and mail servers from several machines,
  and alerts when a quorum of them agrees. It also runs and probes containers,
  and moves them off a dead machine within seconds.
depends: [systemd]
recommends: [ca-certificates]
changelog: changelog.yaml
umask: 0o022
contents:
  - {src: muster/muster, dst: /usr/bin/muster}
  - {src: units/, dst: /lib/systemd/system/, packager: deb}
  - {src: units/, dst: /usr/lib/systemd/system/, packager: rpm}
  - {src: muster/deploy/systemd/sysusers.conf, dst: /usr/lib/sysusers.d/muster.conf}
  - {dst: /etc/muster, type: dir}
  - {dst: /etc/muster/discover, type: dir}
  - {src: muster/deploy/agent.yaml, dst: /etc/muster/agent.yaml, type: config|noreplace}
  - {src: muster/deploy/coordinator.yaml, dst: /etc/muster/coordinator.yaml, type: config|noreplace}
  - {src: muster/deploy/ui.yaml, dst: /etc/muster/ui.yaml, type: config|noreplace}
  - {src: muster/man/, dst: /usr/share/man/man1/}
  - {src: muster/completions/muster.bash, dst: /usr/share/bash-completion/completions/muster}
  - {src: muster/completions/muster.fish, dst: /usr/share/fish/vendor_completions.d/muster.fish}
  - {src: muster/completions/_muster, dst: /usr/share/zsh/vendor-completions/_muster, packager: deb}
  - {src: muster/completions/_muster, dst: /usr/share/zsh/site-functions/_muster, packager: rpm}
  # Not below /usr/share/doc, which minimal systems leave out: the steps in the docs use these files.
  - {src: muster/deploy/prometheus, dst: /usr/share/muster/prometheus, type: tree}
  - {src: muster/deploy/grafana, dst: /usr/share/muster/grafana, type: tree}
  - {src: muster/docs, dst: /usr/share/doc/muster/docs, type: tree}
  - {src: muster/*.md, dst: /usr/share/doc/muster/}
  - {src: muster/licenses.txt, dst: /usr/share/doc/muster/licenses.txt}
  - {src: muster/LICENSE, dst: /usr/share/licenses/muster/LICENSE, type: license, packager: rpm}
  - {src: muster/deploy/package/copyright, dst: /usr/share/doc/muster/copyright, packager: deb}
  - {src: muster/deploy/package/lintian-overrides, dst: /usr/share/lintian/overrides/muster, packager: deb}
scripts:
  postinstall: muster/deploy/package/postinstall.sh
  preremove: muster/deploy/package/preremove.sh
  postremove: muster/deploy/package/postremove.sh
rpm:
  buildhost: muster
