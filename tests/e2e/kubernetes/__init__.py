"""The Helm chart on a real control plane of Kubernetes, with a stand-in for the kubelet: `make kubernetes-test`."""
