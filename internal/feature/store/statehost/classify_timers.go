package statehost

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/permit"
)

// ClassifyTimers returns the classifier of the store's response to a request, if that can show timers, or else nil.
func (*Service) ClassifyTimers(n *permit.Needs, p ext.Partition, request []byte) permit.ResponseClassifier {
	query, ok := stores.QueryOf(request)
	if !ok {
		return nil
	}

	t, err := n.Meta.TopicByIncarnation(p.Incarnation)
	if err != nil {
		return nil // Classify has failed the request
	}

	switch permit.Of(permit.View, t.Name).StoreKind {
	case schedulestate.Name:
		return schedulestate.ClassifyQuery(query)
	case kvstate.KindName:
		return schedulestate.ClassifyQuery(kvstate.UnwrapQuery(query))
	}
	return nil
}
