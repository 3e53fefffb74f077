// Package nodehook gives optional packages access to a node's parts without adding
// to the public API.
package nodehook

import "context"

// Manager returns the *topic.Manager of a *stele.Node. Like the node's methods, it waits
// for the node to serve and for a cluster version; call names the caller in errors.
// Package stele sets it.
var Manager func(ctx context.Context, node any, call string, version uint64) (manager any, err error)
