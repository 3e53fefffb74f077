package archiving

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestWhichStopsKeepTheMajority(t *testing.T) {
	type groups = [][]storage.NodeID
	five := groups{{1, 2, 3, 4, 5}}

	for name, tc := range map[string]struct {
		members []stage // from node 1 on
		voters  voters
		stays   bool
	}{
		"an observer":                      {[]stage{staying, closing}, voters{metadata: groups{{1}}}, true},
		"the voter beside two observers":   {[]stage{closing, staying, staying}, voters{metadata: groups{{1}}}, false},
		"learners beside a stopped voter":  {[]stage{stopped, staying, staying, staying, staying, closing, closing, closing}, voters{metadata: five}, true},
		"an outgoing voter":                {[]stage{staying, closing}, voters{metadata: groups{{1}, {1, 2}}}, false},
		"beside a voter that is no member": {[]stage{staying, closing}, voters{metadata: groups{{1, 2, 0}}}, false},
		"one of three replicas":            {[]stage{closing, closing, staying, staying, staying}, voters{five, groups{{2, 3, 4}}}, true},
		"two of three replicas":            {[]stage{closing, closing, staying, staying, staying}, voters{five, groups{{1, 2, 3}}}, false},
		"one of two replicas":              {[]stage{closing, staying, staying, staying, staying}, voters{five, groups{{1, 2}}}, true},
		"beside an offline partition":      {[]stage{silent, silent, staying, staying, staying, closing}, voters{five, groups{{1, 2, 3}}}, true},
		"while the others finish":          {[]stage{closing, stopping, stopping}, voters{metadata: groups{{1, 2, 3}}}, false},
	} {
		all := stages{}
		for i, s := range tc.members {
			all[storage.NodeID(i+1)] = s
		}
		require.Equal(t, tc.stays, all.majorityStays(tc.voters), name)
	}
}
