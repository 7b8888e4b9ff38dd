image: scenarios.local/busybox:1
greeting: ahoy
berth: true
metres: 12
migration: "true"
