package archiving

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestWhomAClosingMemberWaitsFor(t *testing.T) {
	for name, tc := range map[string]struct {
		others       []stage // node 1 is closing
		early, later bool
	}{
		"the only member":                       {nil, false, false},
		"one of three":                          {[]stage{staying, staying}, false, false},
		"one beside a dead member":              {[]stage{silent, staying}, false, false},
		"one that is cut off":                   {[]stage{silent, silent}, false, false},
		"one while the next waits for its turn": {[]stage{stopping, staying}, true, false},
		"the second in a row":                   {[]stage{stopped, staying}, true, false},
		"two of five":                           {[]stage{closing, staying, staying, staying}, true, false},
		"the first of all":                      {[]stage{stopping, stopping}, true, true},
		"the first of all that live":            {[]stage{stopping, silent}, true, true},
		"beside one that is overdue":            {[]stage{overdue, closing}, false, false},
		"the last of all":                       {[]stage{closing, stopped}, false, false},
	} {
		all := stages{1: closing}
		for i, s := range tc.others {
			all[storage.NodeID(i+2)] = s
		}
		require.Equal(t, tc.early, all.mustWait(true), name)
		require.Equal(t, tc.later, all.mustWait(false), name)
	}
}
