package statehost

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/lease/leasestate"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to send a request to a store.
func (*Service) Classify(n *permit.Needs, p ext.Partition, request []byte) {
	stores.Classify(n, p, request, func(query []byte) bool {
		if !kvstate.OfWriter(query) {
			return false
		}

		// To another kind of store, the same bytes could be a read.
		t, err := n.Meta.TopicByIncarnation(p.Incarnation)
		return err == nil && kvstate.Holds(t.Name, t.Config)
	})
}

// ClassifyBatch is like Classify for an append to a store's log.
func (*Service) ClassifyBatch(n *permit.Needs, p ext.Partition, batch []byte) {
	switch n.Log(auth.Write, p.Incarnation).StoreKind {
	case "state": // only its users run it
	case leasestate.KindName: // its commands affect nothing else
		rsm.ClassifyBatch(n, p, batch, func([]byte) {})
	case kvstate.KindName:
		rsm.ClassifyBatch(n, p, batch, func(command []byte) { kvstate.Classify(n, p.Incarnation, command) })
	case schedulestate.Name:
		rsm.ClassifyBatch(n, p, batch, func(command []byte) { schedulestate.Classify(n, command) })
	default:
		n.MembersOnly()
	}
}
