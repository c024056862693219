apiVersion: v2
name: tikv-server
description: A TiKV-compatible transactional key-value store, with an embedded placement driver
type: application
version: 0.2.0
appVersion: 0.2.0
# The backup reads its name from a label that Jobs have since 1.27.
kubeVersion: ">=1.27.0-0"
