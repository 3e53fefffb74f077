package producer

import (
	"time"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/raftlog"
)

// askAgainAfter is how long a node that has refused a request for outputs is not asked for them.
// It may have been upgraded by then.
const askAgainAfter = 5 * time.Minute

// WantOutputsIf makes the producer of a store ask remote leaders for the outputs of its commands,
// while wanted reports true. It must be called before the producer is used.
func (p *Producer) WantOutputsIf(wanted func() bool) { p.wantsOutputs = wanted }

// wantsOutputs reports whether the next request asks for outputs.
func (k *link) wantsOutputs() bool {
	p := k.p
	if p.wantsOutputs == nil || !p.wantsOutputs() {
		return false
	}

	refused := k.refusedOutputs.Load()
	return refused == nil || time.Since(*refused) >= askAgainAfter
}

// mayBeOlderRelease reports whether a forward request may have failed because the node, or a relay on
// the way, does not know outputs. Such a node refuses the request as malformed, which has no code of its own.
func mayBeOlderRelease(err error) bool {
	return err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused && !permit.IsDenial(err)
}
