package membership

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestARenewedFounderNeverBootstraps(t *testing.T) {
	d := &disk{nonce: raftlog.Nonce{1}, state: State{Adopted: sampleFounding()}.Encode()}
	network := newFakeNetwork()
	require.NoError(t, network.start(t, three, "a", d).Renew(func(s State) (raftlog.Nonce, error) {
		d.nonce = raftlog.Nonce{9}
		d.state = s.Encode()
		return d.nonce, nil
	}))

	// As the only initial member, it would need nobody's consent.
	_, err := network.start(t, three[:1], "a", d).Run(t.Context())
	require.ErrorAs(t, err, new(*NotListedError))
}
