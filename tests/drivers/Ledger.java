import java.net.URI;
import java.sql.DriverManager;
import java.sql.SQLException;

/** Inserts numbered rows with JDBC. See tests/tests/drivers. */
public final class Ledger {
    public static void main(String[] arguments) throws SQLException, InterruptedException {
        var uri = URI.create(System.getenv("DATABASE_URL"));
        var login = uri.getUserInfo().split(":", 2);
        var url = "jdbc:postgresql://" + uri.getHost() + ":" + uri.getPort() + uri.getPath() + "?" + uri.getQuery();
        int number = 0;
        while (true) {
            var connection = DriverManager.getConnection(url, login[0], login[1]);
            try (connection; var insert = connection.prepareStatement("INSERT INTO ledger VALUES ('jdbc', ?)")) {
                while (true) {
                    insert.setInt(1, ++number);
                    insert.executeUpdate();
                    System.out.println("acknowledged " + number);
                    Thread.sleep(10);
                }
            } catch (SQLException error) {
                System.out.println("unknown " + number);
            }
        }
    }
}
