//go:build integration

package daemon

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/topictest"
)

// kafkaOf serves Kafka clients as the flags say. visible returns the topics that a user sees, or "refused". The
// empty user does not log in.
func kafkaOf(t *testing.T, token string, args ...string) (visible func(user, password string) string) {
	rules := write(t, filepath.Join(t.TempDir(), "rules"), "mailer emails view\n* public view")
	return kafkaWithoutRules(t, token, append(args, "-rules-file", rules)...)
}

func kafkaWithoutRules(t *testing.T, token string, args ...string) (visible func(user, password string) string) {
	var n Flags
	n.Admin.Token = token
	require.NoError(t, parse(&n, append(args, "-kafka", "kafka:1", "-kafka-advertise", "kafka:1")...))
	node := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Authorize = n.Config.Authorize }).Node(0)
	for _, name := range []string{"emails", "public"} {
		_, err := node.CreateTopic(t.Context(), name, stele.TopicConfig{})
		require.NoError(t, err)
	}
	var network pipenet.Network
	t.Cleanup(n.kafka.serve(node, network.Listen("kafka:1"), func() string { return token }, make(chan error, 1)))
	return func(user, password string) string {
		c, err := network.Dial(t.Context(), "tcp", "kafka:1")
		require.NoError(t, err)
		defer c.Close()
		requests := []kmsg.Request{&kmsg.MetadataRequest{Version: 1}}
		if user != "" {
			login := &kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00" + user + "\x00" + password)}
			requests = []kmsg.Request{&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"}, login, requests[0]}
		}
		var response kmsg.Response
		for _, r := range requests {
			var size uint32
			if _, err := c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, r, 1)); err != nil || binary.Read(c, binary.BigEndian, &size) != nil {
				return "refused"
			}
			frame, err := io.ReadAll(io.LimitReader(c, int64(size)))
			require.NoError(t, err)
			response = r.ResponseKind()
			require.NoError(t, response.ReadFrom(frame[4:]))
		}
		var names []string
		for _, topic := range response.(*kmsg.MetadataResponse).Topics {
			names = append(names, *topic.Topic)
		}
		return strings.Join(names, " ")
	}
}

func TestKafkaUsersLogInWithTheirSecrets(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		secret := func(of string) string { return fmt.Sprintf("secret-of-%s-0123456789", of) }
		lines := func(mailer string) string {
			return fmt.Sprintf("@members %s\nmailer %s\nother %s", secret("members"), secret(mailer), secret("other"))
		}
		keyring := write(t, filepath.Join(t.TempDir(), "keyring"), lines("mailer"))
		visible := kafkaOf(t, secret("token"), "-keyring-file", keyring)
		require.Equal(t, "emails public", visible("mailer", secret("mailer")))
		require.Equal(t, "public", visible("other", secret("other")))
		require.Equal(t, "emails public", visible("mailer", secret("token")), "as in release 0.4.0")
		for _, wrong := range [][2]string{{"mailer", secret("other")}, {"mailer", secret("members")}, {"@members", secret("members")}, {"mailer", ""}, {}} {
			require.Equal(t, "refused", visible(wrong[0], wrong[1]), wrong)
		}

		write(t, keyring, "invalid")
		time.Sleep(rereadKeyring)
		require.Equal(t, "emails public", visible("mailer", secret("mailer")))
		write(t, keyring, lines("new"))
		time.Sleep(rereadKeyring)
		require.Equal(t, "refused", visible("mailer", secret("mailer")))
		require.Equal(t, "emails public", visible("mailer", secret("new")))

		open := kafkaOf(t, "", "-keyring-file", keyring)
		require.Equal(t, "public", open("", ""))
		require.Equal(t, "emails public", open("mailer", secret("new")))
		require.Equal(t, "refused", open("mailer", ""), "there is no token to match")
	})
}

func TestKafkaClientsWaitUntilTheDataIsCurrent(t *testing.T) {
	longtest.SkipSlow(t)
	require.NoError(t, archive.Init(t.Context(), newStore("own"), "stele"))
	start := func() *Daemon {
		flags, err := parseArchive(autoFlags)
		require.NoError(t, err)
		flags.Config = stele.Config{Name: "a", Dir: t.TempDir()}
		flags.HTTP = "127.0.0.1:0"
		flags.kafka.addr = "127.0.0.1:0"
		flags.StopTimeout = time.Minute

		d, err := Start(t.Context(), flags, io.Discard, nil)
		require.NoError(t, err)
		require.NoError(t, d.Node.WaitReady(t.Context()))
		return d
	}
	require.NoError(t, start().Stop(nil), "a held listener does not delay a stop")

	d := start()
	defer func() { require.NoError(t, d.Stop(nil)) }()
	c, err := net.Dial("tcp", d.heldKafka.Addr().String())
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.MetadataRequest{Version: 1}, 1))
	require.NoError(t, err)

	read := func(within time.Duration) error {
		require.NoError(t, c.SetReadDeadline(time.Now().Add(within)))
		_, err := c.Read(make([]byte, 1))
		return err
	}
	require.ErrorIs(t, read(500*time.Millisecond), os.ErrDeadlineExceeded)
	require.NoError(t, d.Prepare(t.Context(), nil))
	require.NoError(t, read(20*time.Second))
}

func TestWhenKafkaClientsNeedNoLogin(t *testing.T) {
	dir := t.TempDir()
	files := strings.NewReplacer(
		"SECRET", write(t, filepath.Join(dir, "secret"), "secret-0123456789"),
		"KEYRING", write(t, filepath.Join(dir, "keyring"), "@members secret-0123456789\nann secret-9876543210"),
		"RULES", write(t, filepath.Join(dir, "rules"), "* * all"),
	)

	// The flags are only parsed, so nothing listens.
	for line, want := range map[string]string{
		"-kafka 127.0.0.1:9092":                       "anonymous",
		"-kafka 127.0.0.1:9092 -secret-file SECRET":   "anonymous",
		"-kafka 127.0.0.1:9092 -keyring-file KEYRING": "login",
		"-kafka :9092":                                          "refused",
		"-kafka :9092 -insecure":                                "refused",
		"-kafka :9092 -secret-file SECRET":                      "refused",
		"-kafka :9092 -secret-file SECRET -trust-network":       "refused",
		"-kafka :9092 -trust-network":                           "anonymous",
		"-kafka :9092 -secret-file SECRET -rules-file RULES":    "anonymous",
		"-kafka :9092 -keyring-file KEYRING":                    "login",
		"-kafka :9092 -keyring-file KEYRING -rules-file RULES":  "anonymous",
		"-kafka :9092 -api-token-file SECRET -rules-file RULES": "login",
	} {
		var n Flags
		err := parse(&n, strings.Fields(files.Replace(line))...)
		if want == "refused" {
			require.ErrorContains(t, err, "-rules-file", line)
			continue
		}
		require.NoError(t, err, line)
		require.Equal(t, want == "anonymous", n.kafka.anonymous, line)
	}
}

func TestAKeyringWithoutRulesRefusesAClientThatDoesNotLogIn(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		keyring := write(t, filepath.Join(t.TempDir(), "keyring"), "@members secret-0123456789\nann secret-9876543210")
		visible := kafkaWithoutRules(t, "", "-keyring-file", keyring)
		require.Equal(t, "emails public", visible("ann", "secret-9876543210"))
		require.Equal(t, "refused", visible("", ""))
	})
}
