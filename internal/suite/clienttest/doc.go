// Package clienttest tests clients, the nodes that stele.Connect returns, through the public API.
package clienttest
