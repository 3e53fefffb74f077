// Package testhook gives tests outside package stele access to a node's components.
package testhook

import (
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// Components are the parts of a node. Those that have not started are nil.
type Components struct {
	Meta   *metastore.Store
	Topics *topic.Manager
	Joiner *membership.Joiner
}

// Of returns the components of a *stele.Node. Package stele sets it during
// initialization.
var Of func(node any) Components
