package cloudstore

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"gocloud.dev/blob"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/admin/cli"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

const testSecret = "secret-of-this-test"

// isolateAWS leaves the SDK no credentials, and no metadata server to ask for them.
func isolateAWS(t *testing.T) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
}

// startS3 starts the SeaweedFS that STELE_WEED names, on loopback, and returns the URL of a bucket there.
func startS3(t *testing.T) string {
	weed := os.Getenv("STELE_WEED")
	if weed == "" || !blob.DefaultURLMux().ValidBucketScheme("s3") {
		t.Skip("set STELE_WEED to the path of SeaweedFS's program, weed, and build without the tag nos3")
	}
	dir := t.TempDir()
	isolateAWS(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", testSecret)
	identities := `{"identities": [{"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "` + testSecret + `"}]}]}`
	require.NoError(t, os.WriteFile(filepath.Join(dir, "s3.json"), []byte(identities), 0o600))
	args := []string{
		"server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=.", "-master.telemetry=false", "-master.peers=none",
		"-master.volumeSizeLimitMB=64", "-volume.max=64", "-volume.minFreeSpace=10MiB", // a bucket takes several volumes
		"-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
	}
	addrs := map[string]string{}
	var ports []net.Listener
	for _, flag := range strings.Fields("master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc s3.port") {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		args, ports, addrs[flag] = append(args, fmt.Sprintf("-%s=%d", flag, l.Addr().(*net.TCPAddr).Port)), append(ports, l), l.Addr().String()
	}
	for _, l := range ports {
		require.NoError(t, l.Close())
	}
	var log bytes.Buffer
	server := exec.Command(weed, args...)
	server.Dir, server.Env, server.Stdout, server.Stderr = dir, []string{"HOME=" + dir, "TMPDIR=" + dir}, &log, &log
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
		if t.Failed() {
			t.Logf("the end of the server's log:\n%s", log.Bytes()[max(log.Len()-4000, 0):])
		}
	})

	location := "s3://backups?region=local&use_path_style=true&endpoint=http://" + addrs["s3.port"]
	b, err := blob.OpenBucket(t.Context(), location)
	require.NoError(t, err)
	defer b.Close()
	filer := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 10 * time.Second}
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		// A bucket is a folder of the filer. It may exist by now.
		if response, err := filer.Post("http://"+addrs["filer.port"]+"/buckets/backups/", "", nil); err == nil {
			_ = response.Body.Close()
		}
		return b.WriteAll(ctx, "ready", []byte("yes"), nil) == nil
	}, 2*time.Minute, 500*time.Millisecond, "the server starts")
	return location
}

// overHTTPS returns a location that reaches the server of another through a proxy with TLS. intercept sees each
// request, and reports whether it has responded.
func overHTTPS(t *testing.T, location string, intercept func(http.ResponseWriter, *http.Request) bool) string {
	start, endpoint, _ := strings.Cut(location, "endpoint=")
	target, err := url.Parse(endpoint)
	require.NoError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target) // it keeps the host, which is signed
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server may refuse a write before it has read it, and a proxy that still sends would lose the response.
		body, err := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if err == nil && !intercept(w, r) {
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	authority := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(authority, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	t.Setenv("AWS_CA_BUNDLE", authority)
	return start + "endpoint=" + server.URL
}

func refuse(w http.ResponseWriter, status int, code, message string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
	return true
}

func startNode(t *testing.T) *feature.Fixture {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	node, err := stele.Open(t.Context(), stele.Config{
		Cluster: "test", Name: "a", Dir: t.TempDir(), Listener: l, InitialMembers: []stele.Peer{{Name: "a", Addr: l.Addr().String()}}, DiskReserve: -1,
	})
	require.NoError(t, err)
	t.Cleanup(node.Abort)
	require.NoError(t, node.WaitReady(t.Context()))
	return feature.On(t, node)
}

func TestS3(t *testing.T) {
	location := startS3(t)
	open := func(t *testing.T, location string) archive.Store {
		store, err := archive.Open(t.Context(), location)
		require.NoError(t, err)
		return store
	}
	t.Run("contract", func(t *testing.T) {
		for i := range 2 { // it races conditional writes
			bucket.Check(t, open(t, fmt.Sprintf("%s&prefix=contract-%d/", location, i)), 8<<20)
		}
	})
	t.Run("contract over HTTPS", func(t *testing.T) {
		var trailers atomic.Int32
		location := overHTTPS(t, location, func(_ http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("X-Amz-Trailer") != "" {
				trailers.Add(1)
			}
			return false
		})
		bucket.Check(t, open(t, location+"&prefix=https/"), 8<<20)
		require.NotZero(t, trailers.Load(), "the checksum follows the body")
	})
	t.Run("a server that refuses checksums", func(t *testing.T) {
		location := overHTTPS(t, location, func(w http.ResponseWriter, r *http.Request) bool {
			for name := range r.Header {
				if r.Method == http.MethodPut && (name == "X-Amz-Trailer" || strings.Contains(name, "Checksum")) {
					return refuse(w, http.StatusBadRequest, "InvalidArgument", "Unsupported header 'x-amz-sdk-checksum-algorithm'")
				}
			}
			return false
		})
		const parameter = "request_checksum_calculation=when_required"
		err := open(t, location).Create(t.Context(), "key", []byte("x"))
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, parameter)
		bucket.Check(t, open(t, location+"&prefix=plain/&response_checksum_validation=when_required&"+parameter), 8<<20)
	})
	t.Run("a server without conditional writes", func(t *testing.T) {
		location := overHTTPS(t, location, func(w http.ResponseWriter, r *http.Request) bool {
			return r.Header.Get("If-None-Match") != "" && refuse(w, http.StatusNotImplemented, "NotImplemented", "A header is not implemented")
		})
		require.ErrorIs(t, open(t, location).Create(t.Context(), "key", []byte("x")), errors.ErrUnsupported)
	})
	t.Run("archive and restore", func(t *testing.T) {
		location := overHTTPS(t, location, func(http.ResponseWriter, *http.Request) bool { return false })
		staging := open(t, strings.Replace(location, "backups", "backups/staging", 1))
		location = strings.Replace(location, "backups", "backups/production", 1)
		store, f := open(t, location), startNode(t)
		f.Create("t", stele.TopicConfig{})
		archiver, err := archive.Start(f.Ctx, f.Current(), store, archive.Config{})
		require.NoError(t, err)
		defer archiver.Close()
		f.Write("t", 0, feature.Words("a b")...)
		require.NoError(t, archive.Sync(f.Ctx, f.Current()))
		for range 20 { // more than a part
			f.WriteWith(stele.ProducerConfig{Codec: stele.CodecNone}, "t", 0, feature.Padded("c", 500_000))
		}
		require.NoError(t, archive.Sync(f.Ctx, f.Current()))

		restored := startNode(t)
		require.ErrorIs(t, archive.RestoreOnce(f.Ctx, restored.Current(), staging, archive.Query{}, backup.RestoreConfig{}), archive.ErrNoPoint)
		require.NoError(t, archive.RestoreOnce(f.Ctx, restored.Current(), store, archive.Query{}, backup.RestoreConfig{}))
		require.Equal(t, f.Text("t"), restored.Text("t"))
		var out bytes.Buffer
		require.Zero(t, cli.Run(f.Ctx, cli.Config{Stdout: &out, Stderr: &out}, []string{"archive", "verify", "-store", location}), "%s", &out)
	})
	t.Run("a refusal is not a missing object", func(t *testing.T) {
		_, err := open(t, strings.Replace(location, "backups", "missing", 1)).Get(t.Context(), "key")
		require.ErrorIs(t, err, fs.ErrInvalid)
		require.NotErrorIs(t, err, os.ErrNotExist)

		t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong-"+testSecret)
		_, err = open(t, location).Get(t.Context(), "key")
		require.ErrorIs(t, open(t, location).Create(t.Context(), "key", []byte("x")), fs.ErrPermission)
		require.ErrorIs(t, err, fs.ErrPermission)
		require.NotErrorIs(t, err, os.ErrNotExist)
		require.NotContains(t, err.Error(), testSecret)
	})
}
