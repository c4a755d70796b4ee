apiVersion: v2
name: kontiki
description: A linearizable, durable, sharded key/value store that Redis clients can use
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
