package archiving

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestWhoNeedsAFinalPoint(t *testing.T) {
	type nodes = []storage.NodeID
	for name, tc := range map[string]struct {
		others    []stage // node 1 is closing, and all vote
		partition nodes
		want      bool
	}{
		"the only member":                       {nil, nil, true},
		"one of two":                            {[]stage{staying}, nil, false},
		"one of three":                          {[]stage{staying, staying}, nodes{1}, false},
		"one beside a dead member":              {[]stage{silent, staying}, nil, false},
		"one that is cut off":                   {[]stage{silent, silent}, nil, false},
		"one while the next waits for its turn": {[]stage{stopping, staying}, nodes{1}, false},
		"the first of all":                      {[]stage{stopping, stopping}, nil, true},
		"the second at once":                    {[]stage{closing, staying}, nil, true},
		"the second in a row":                   {[]stage{stopped, staying}, nil, true},
		"two of five":                           {[]stage{closing, staying, staying, staying}, nodes{1, 3, 4}, false},
		"two of five that share a partition":    {[]stage{closing, staying, staying, staying}, nodes{1, 2, 3}, true},
		"one while another is switched off":     {[]stage{stopped, staying, staying, staying}, nodes{1, 2, 3}, false},
		"one after the majority":                {[]stage{stopped, stopped, stopped, staying}, nil, false},
	} {
		all := stages{1: closing}
		voters := nodes{1}
		for i, s := range tc.others {
			all[storage.NodeID(i+2)] = s
			voters = append(voters, storage.NodeID(i+2))
		}
		require.Equal(t, tc.want, all.needFinalPoint(voters, []nodes{tc.partition}), name)
	}
}
