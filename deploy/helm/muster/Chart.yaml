apiVersion: v2
name: muster
description: Probes your services from every node, and alerts when they fail
type: application
# "make release" sets both versions.
version: 0.1.0
appVersion: "0.1.0"
home: https://github.com/musterhq/muster
