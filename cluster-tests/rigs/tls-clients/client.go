// Requests URLs with Go's default certificate checks. check.sh describes the input and the output.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
)

func request(identity tls.Certificate, trusted, url string) string {
	pem, err := os.ReadFile(trusted)
	if err != nil {
		log.Fatal(err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{identity}}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no certificate", trusted)
	}
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	response, err := client.Get(url)
	var rejection *tls.CertificateVerificationError
	if errors.As(err, &rejection) {
		log.Print(err)
		return "untrusted"
	}
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	return strconv.Itoa(response.StatusCode)
}

func main() {
	identity, err := tls.LoadX509KeyPair("access/client.crt", "access/client.key")
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		trusted, url, _ := strings.Cut(lines.Text(), " ")
		fmt.Println(trusted, url, request(identity, trusted, url))
	}
}
