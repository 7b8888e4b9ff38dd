# Helm values for kube-prometheus-stack. Skiff has no separate process for these components, so their targets and
# their alerts would be down for good.
kubeControllerManager: {enabled: false}
kubeScheduler: {enabled: false}
kubeProxy: {enabled: false}
kubeEtcd: {enabled: false}
coreDns: {enabled: false}
