package topic

import (
	"context"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/internal/access"
	"github.com/stelelog/stele/topic/internal/access/archiving"
	"github.com/stelelog/stele/topic/internal/access/cut"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/copystate"
	"github.com/stelelog/stele/topic/internal/machine/fanstate"
	"github.com/stelelog/stele/topic/internal/machine/groupstate"
	"github.com/stelelog/stele/topic/internal/machine/txnstate"
	"github.com/stelelog/stele/topic/internal/producer/forward"
	"github.com/stelelog/stele/topic/internal/upkeep/move"
	"github.com/stelelog/stele/topic/internal/wire"
)

// The classifiers of the packages that import this one.
type (
	queueClassifier interface {
		Classify(ctx context.Context, n *permit.Needs, p ext.Partition, request []byte)
	}
	storeClassifier interface {
		Classify(n *permit.Needs, p ext.Partition, request []byte)
		ClassifyBatch(n *permit.Needs, p ext.Partition, batch []byte)
	}
)

// Classify is not meant for hosts: it is exported only for the packages of this module.
// It reports to n what a client needs to make a call of [Manager.HandleCall].
func Classify(ctx context.Context, n *permit.Needs, method string, req []byte, queues queueClassifier, stores storeClassifier) {
	switch method {
	case wire.MethodTime, access.BrokerMethod, forward.MethodCollect:
		n.Anyone()

	case forward.MethodForward:
		if r, err := forward.DecodeRequest(req); !n.Fail(err) {
			for _, b := range r.Batches {
				classifyBatch(n, b.Address, b.Data, stores)
			}
		}

	case wire.MethodProduce:
		if a, _, body, err := wire.DecodeAddress(req); !n.Fail(err) {
			if _, data, err := wire.DecodeProduce(body); !n.Fail(err) {
				classifyBatch(n, a, data, stores)
			}
		}

	case wire.MethodFetch:
		classifyAddressed(n, permit.View, req)
	case wire.MethodOffsets, wire.MethodSince, methodAwait:
		classifyAddressed(n, auth.Describe, req)
	case wire.MethodSeal, wire.MethodClose:
		classifyAddressed(n, auth.Delete, req)

	case methodFeature:
		if a, id, body, err := wire.DecodeAddress(req); !n.Fail(err) {
			p := ext.Partition{Incarnation: a.Incarnation, Index: a.Partition}
			switch id := ext.ID(id); id {
			case ext.Queues:
				queues.Classify(ctx, n, p, body)
			case ext.Stores:
				stores.Classify(n, p, body)
			default:
				classifyFeature(n, id, p, body)
			}
		}

	case archiving.Method:
		archiving.Classify(n, req)

	case wire.MethodTransfer, wire.MethodLeft, wire.MethodClock, wire.MethodSums, move.MethodProgress, move.MethodDisk,
		wire.MethodFill, wire.MethodGrowth, wire.MethodFrames, wire.MethodAside:
		n.MembersOnly()
	}
}

func classifyAddressed(n *permit.Needs, op auth.Operation, req []byte) {
	if a, _, _, err := wire.DecodeAddress(req); !n.Fail(err) {
		n.Log(op, a.Incarnation)
	}
}

// classifyBatch covers an append. The records of a store are commands, which may write elsewhere.
func classifyBatch(n *permit.Needs, a address, data []byte, stores storeClassifier) {
	if batch.IsCopy(data) { // it would make the partition drop the stream's true records
		n.MembersOnly()
	}
	if n.Append(a.Incarnation) {
		stores.ClassifyBatch(n, ext.Partition{Incarnation: a.Incarnation, Index: a.Partition}, data)
	}
}

func classifyFeature(n *permit.Needs, id ext.ID, p ext.Partition, body []byte) {
	switch id {
	case featureResume:
		n.Log(auth.Describe, p.Incarnation)
	case featureLoad, featureImport:
		n.Manage()
	case ext.Compaction:
		classifyCleanup(n, p, body)
	case ext.Holds:
		cut.Classify(n, p, body)
	case ext.Groups:
		groupstate.Classify(n, p, body)
	case ext.Transactions:
		txnstate.Classify(n, p, body)
	case ext.Relay:
		copystate.Classify(n, p, body)
	case ext.Fanout:
		fanstate.Classify(n, p, body)
	case ext.MessageIDs:
		n.MembersOnly()
	}
}

func classifyCleanup(n *permit.Needs, p ext.Partition, body []byte) {
	if len(body) == 0 {
		return
	}
	switch cleanupOp(body[0]) {
	case cleanupDelete:
		if n.IsMachine(p.Incarnation) { // the client that writes a snapshot also trims the log before it
			n.Log(auth.Write, p.Incarnation)
		} else {
			n.Log(auth.Delete, p.Incarnation)
		}
	case cleanupCompact:
		n.Log(auth.Alter, p.Incarnation)
	case cleanupRoll:
		n.MembersOnly()
	}
}
