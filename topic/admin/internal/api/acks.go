package api

import (
	"fmt"

	"github.com/stelelog/stele"
)

// ParseAcks parses an acknowledgement level. The empty string means quorum.
func ParseAcks(s string) (stele.Acks, error) {
	for _, acks := range []stele.Acks{stele.AcksQuorum, stele.AcksLeader, stele.AcksNone} {
		if s == "" || s == acks.String() {
			return acks, nil
		}
	}
	return 0, fmt.Errorf("acks %q: want quorum, leader or none", s)
}
