package stator

import (
	"cmp"
	"encoding/base64"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const defaultEndpoint = "127.0.0.1:7411"

// Options configure a [Client]. An empty field takes its value from the command line's environment variable.
type Options struct {
	// Endpoints are the URLs of some nodes (STATOR_ENDPOINT, separated by commas). The default is
	// 127.0.0.1:7411. Name several, so that the program can start while one is down.
	Endpoints []string
	// Token is a user's access token (STATOR_TOKEN, STATOR_TOKEN_FILE).
	Token string
	// User and Password replace a token (STATOR_USER, STATOR_PASSWORD, STATOR_PASSWORD_FILE).
	User, Password string
	// CACert is the CA's file for https endpoints (STATOR_CACERT). The default is the system's CAs.
	// With it or with Cert, an endpoint without a scheme uses https.
	CACert string
	// Cert and CertKey are the files of the client's certificate (STATOR_CERT, STATOR_CERT_KEY).
	Cert, CertKey string
	// Timeout is how long a request is retried, unless its context ends first. The default is 10 seconds.
	Timeout time.Duration
	// RegionConfirms is the number of regions that each write waits for.
	RegionConfirms Level
	// DisableDiscovery uses only Endpoints: for a load balancer, or if the members' addresses can't be reached.
	DisableDiscovery bool
}

func (o Options) endpoints() ([]string, error) {
	given := o.Endpoints
	if len(given) == 0 {
		given = []string{cmp.Or(os.Getenv("STATOR_ENDPOINT"), defaultEndpoint)}
	}
	scheme := "http"
	if caFile, certFile := o.tlsFiles(); caFile != "" || certFile != "" {
		scheme = "https"
	}
	var urls []string
	for _, text := range strings.Split(strings.Join(given, ","), ",") {
		endpoint, ok := parseEndpoint(strings.TrimSpace(text), scheme)
		if !ok {
			// Without the text, which may contain a password.
			return nil, invalid("an endpoint must look like http://%s, without a path or credentials", defaultEndpoint)
		}
		if len(urls) > 0 && strings.HasPrefix(endpoint, "https:") != strings.HasPrefix(urls[0], "https:") {
			return nil, invalid("use either http or https for all endpoints")
		}
		if !slices.Contains(urls, endpoint) {
			urls = append(urls, endpoint)
		}
	}
	return urls, nil
}

// tlsFiles returns the paths of the CA's and the client's certificate, each of which may be empty.
func (o Options) tlsFiles() (caFile, certFile string) {
	return cmp.Or(o.CACert, os.Getenv("STATOR_CACERT")), cmp.Or(o.Cert, os.Getenv("STATOR_CERT"))
}

func parseEndpoint(text, defaultScheme string) (string, bool) {
	if !strings.Contains(text, "://") {
		text = defaultScheme + "://" + text
	}
	parsed, err := url.Parse(text)
	if err != nil || parsed.Hostname() == "" || parsed.User != nil || strings.Trim(parsed.Path, "/") != "" {
		return "", false
	}
	if port, err := strconv.ParseUint(cmp.Or(parsed.Port(), "80"), 10, 16); err != nil || port == 0 {
		return "", false
	}
	origin := url.URL{Scheme: parsed.Scheme, Host: parsed.Host}
	return origin.String(), parsed.Scheme == "http" || parsed.Scheme == "https"
}

func (o Options) authorization() (string, error) {
	user := o.User
	if user == "" && o.Token == "" {
		user = os.Getenv("STATOR_USER")
	}
	if user != "" {
		password, err := secret(o.Password, "STATOR_PASSWORD")
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password)), err
	}
	token, err := secret(o.Token, "STATOR_TOKEN")
	if token = strings.TrimSpace(token); token == "" {
		return "", err
	}
	if !isPrintableASCII(token) {
		return "", invalid("the token must be one line of ASCII, as printed by `stator user add --token`")
	}
	return "Bearer " + token, nil
}

func isPrintableASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' })
}

func secret(given, variable string) (string, error) {
	text, file := cmp.Or(given, os.Getenv(variable)), os.Getenv(variable+"_FILE")
	if text != "" || file == "" {
		return text, nil
	}
	return readFirstLine(file)
}
