// Package zones judges how the votes on the metadata are spread over zones.
package zones

import (
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Indispensable returns a zone whose loss would leave the voters without a majority, or "". With
// members in fewer than three zones there always is one, whoever votes, so it returns "" then too.
func Indispensable(members []metastore.Member, voters []raftlog.ReplicaID) string {
	available := map[string]bool{}
	for _, m := range members {
		if m.Zone != "" && !m.Liveness.Dead && !m.Liveness.Draining() {
			available[m.Zone] = true
		}
	}
	if len(available) < 3 {
		return ""
	}

	for _, m := range members {
		if votes := Votes(members, voters, m.Zone); votes > 0 && 2*votes >= len(voters) {
			return m.Zone
		}
	}
	return ""
}

// Votes counts the voters in a zone. A member without a zone shares one with no other, so "" has none.
func Votes(members []metastore.Member, voters []raftlog.ReplicaID, zone string) (n int) {
	for _, m := range members {
		if zone != "" && m.Zone == zone && slices.Contains(voters, m.Replica) {
			n++
		}
	}
	return n
}
