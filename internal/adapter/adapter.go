// Package adapter gives optional packages the parts of a node without adding them
// to the public API.
package adapter

import (
	"context"

	"github.com/stelelog/stele/storage"
)

// Parts holds the parts of a running node.
type Parts struct {
	Cluster storage.ClusterID
	Topics  any // *topic.Manager
	Groups  any // *group.Service
}

// PartsOf returns the parts of a *stele.Node once it serves at the given cluster
// version. It waits like the node's methods; call names the caller in errors. The root
// package sets it.
var PartsOf func(ctx context.Context, node any, call string, version uint64) (Parts, error)
