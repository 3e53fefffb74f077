package cut

import (
	"strings"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// MachineLease starts the name of the lease with which a replica of a state machine holds its log while it catches up.
const MachineLease = "for a state machine on "

// Classify reports to n what a client needs to send a request. A backup delays deliveries and retention, and sees the
// state of all features, so it needs a right to the cluster.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	r, err := decodeRequest(request)
	if err == nil && (r.Op == OpRenew || r.Op == OpRelease) && strings.HasPrefix(r.Name, MachineLease) && n.IsMachine(p.Incarnation) {
		n.Log(auth.Read, p.Incarnation)
		return
	}
	n.Add(auth.Access{Operation: auth.Read})
	n.Log(permit.View, p.Incarnation)
}
