// Package e2e tests whole clusters through the public API of package stele.
// Most tests run in virtual time on a simulated disk and network; see package
// testcluster.
package e2e
